"""Lists the flags of the three commands, as their `--help` describes them. The site appends this to a page."""

import argparse
import re
from collections.abc import Iterable, Iterator
from typing import Any

import typer

from distsgd.cli.main import parser
from distsgd.runner import experiments
from distsgd.runner.commands.help import FLAGS, OPENING

Row = tuple[str, str]  # how it is typed, and what it means


def reference() -> str:
    runner = _section("run-experiment", OPENING.partition("\n")[0], FLAGS.items())
    return "".join([runner, *of_experiments(), *of_distsgd()])


def of_distsgd() -> Iterator[str]:
    [commands] = (each for each in parser()._actions if isinstance(each, argparse._SubParsersAction))
    for name, command in commands.choices.items():
        rows = (_row_of_action(each) for each in command._actions if each.dest != "help")
        yield _section(f"distsgd {name}", command.description, rows)


def of_experiments() -> Iterator[str]:
    app: Any = typer.main.get_command(experiments.app)
    for name, command in app.commands.items():
        rows = filter(None, (each.get_help_record(typer.Context(command)) for each in command.params))
        yield _section(f"experiments {name}", command.help.partition("\n\n")[0], rows)


def _row_of_action(action: argparse.Action) -> Row:
    value = "|".join(action.choices or ()) or str(action.metavar or action.dest.upper())
    return f"{', '.join(action.option_strings)} {value * (action.nargs != 0)}", action.help or ""


def _section(command: str, description: str, rows: Iterable[Row]) -> str:
    lines = "".join(f"| `{_as_code(name)}` | {_as_text(meaning).rstrip('.')} |\n" for name, meaning in rows)
    return f"\n### `{command}`\n\n{_as_text(description)}\n\n| argument | meaning |\n|---|---|\n{lines}"


def _as_code(name: str) -> str:
    return name.strip().replace("|", "\\|")


def _as_text(text: str) -> str:
    text = " ".join(text.split())
    if found := re.fullmatch(r"(.*) \[((?:default: |required|\d*<?=?x[<>]).*)\]", text):
        text = " ".join([found[1], *map(_as_sentence, found[2].split("; "))])
    return re.sub(r"([|*<$])", r"\\\1", text)


def _as_sentence(note: str) -> str:
    """Reword a default, a range or the word "required", which Typer puts in brackets."""
    note = re.sub(r"default: \((.*)\)", r"default: \1", note)
    note = re.sub(r"^x>=", "at least ", note)
    note = re.sub(r"(.*)<=x<=", r"from \1 to ", note)
    return f"{note[0].upper()}{note[1:]}."


if __name__ == "__main__":
    print(reference())
