"""`experiments claims`: check the claims of the papers against runs."""

import json
import shutil
import sys
import textwrap
from pathlib import Path
from typing import Annotated

import typer

from distsgd.runner.claims.assumptions import COSTS, COSTS_NOTE
from distsgd.runner.claims.systems import LABELS, PAPER, TODAY
from distsgd.runner.commands.options import Format, ResultsDir, is_folder, option, say, text_of, user_errors
from distsgd.runner.commands.report import TITLES
from distsgd.runner.errors import require
from distsgd.runner.report.formats import FORMATS, Cell, Column, Table
from distsgd.runner.request.file_format import ON_A_CLUSTER, SCALES
from distsgd.runner.runs.archives import kept_beside
from distsgd.runner.runs.order import unknown_name
lazy from distsgd.runner.claims.outcomes import Outcome, Statement
lazy from distsgd.runner.claims.register import Judged, judge, published

BRIEF = ("id", "claim", "verdict", "n")
REAL_FIRST = "your real runs where they suffice, else virtual"
MORE = "--details prints the tests and all numbers. `experiments report PAPER` adds the sources and maps."


def claims(
    of: Annotated[
        str | None, typer.Argument(metavar="PAPER|ID", help="A paper or a claim.", show_default="all")
    ] = None,
    scale: Annotated[str | None, option(f"The scale of the runs: {', '.join(SCALES)}.", default=REAL_FIRST)] = None,
    brief: Annotated[bool, typer.Option("--brief", help="Print only the verdicts.")] = False,
    table_format: Annotated[Format, typer.Option("--format", help="The output format.")] = Format.terminal,
    results_dir: ResultsDir = Path("results"),
    details: Annotated[bool, typer.Option("--details", help="Also print the test, all numbers and the runs.")] = False,
) -> None:
    """Print a verdict on each claim of the papers. A claim about time has two: on the paper's system and on today's.

    Your own runs of a study at scale=paper or scale=timing decide a claim wherever they suffice. Simulations
    that are not in results/runs are taken from results/showcase, or from those that come with distsgd.
    """
    with user_errors():
        is_folder(results_dir)
        require(not (brief and details), "--details", ..., "contradicts --brief", "choose one")
        if scale is not None and scale not in SCALES:
            raise unknown_name("--scale", scale, SCALES)
        known = [*dict.fromkeys(row[key] for key in ("paper", "id") for row in published())]
        if of in TITLES and of not in known:
            raise LookupError(f"{of}: this paper has no claims to check; `experiments report {of}` has its tables")
        if of is not None and of not in known:
            raise unknown_name("paper or claim", of, known)
        judged = judge([results_dir, kept_beside(results_dir)], scale, of)
        scale = scale or " and ".join(sorted({each.scale for each in judged}))
        for problem in dict.fromkeys(problem for each in judged for problem in each.problems):
            say(problem)
        if table_format == Format.json:
            records = [_in_brief(each) if brief else each.as_json() for each in judged]
            typer.echo(json.dumps(records, indent=2))
        elif brief:
            typer.echo(text_of(verdicts(judged, scale, costs=table_format == Format.csv), table_format), nl=False)
        elif table_format == Format.terminal:
            width = shutil.get_terminal_size().columns if sys.stdout.isatty() else 120
            for each in judged:
                typer.echo((paragraph if details else summary)(each, width))
            for note in _notes(judged) if details else [MORE]:
                typer.echo(textwrap.fill(note, width))
        else:
            typer.echo(FORMATS[table_format](table(judged, scale)), nl=False)


def _in_brief(judged: Judged) -> dict[str, object]:
    keys = [*BRIEF, "by_cost", *(["basis"] if judged.basis else [])]
    return {key: getattr(judged, key) for key in keys} | {TODAY: _today(judged)}


def _today(judged: Judged) -> str | None:
    return judged.by_system[TODAY].verdict if judged.about_time and TODAY in judged.by_system else None


def summary(judged: Judged, width: int) -> str:
    """Return the claim, its verdicts with their numbers, and the reason."""
    return _wrapped(
        _summary_lines(judged), width, judged.command if judged.verdict == "not run" else judged.real_command
    )


def _summary_lines(judged: Judged) -> list[str]:
    lines = [f"{judged.id}: {judged.verdict.upper()} {judged.caveat}".rstrip(), f"{judged.claim}."]
    for system, outcome in judged.outcomes.items():
        lines += _outcome_lines(f"On {system}", outcome)
    lines += [f"Test: {judged.expression}"] if judged.is_real else []
    lines.append(judged.explanation if judged.outcomes else f"why: {judged.reason}")
    return [*lines, judged.basis and f"Basis: {judged.basis}."]


def _outcome_lines(system: str, outcome: Outcome) -> list[str]:
    def sentences(name: str, found: Outcome | Statement) -> str:
        return f"{name}: {found.verdict} ({found.numbers})." + (found.reason and f" {_capital(found.reason)}.")

    return [sentences(system, outcome), *(sentences(f"- {each.part}", each) for each in outcome.listed)]


def _capital(text: str) -> str:
    return text[:1].upper() + text[1:]


def paragraph(judged: Judged, width: int) -> str:
    """Return the summary, followed by the test, every answer and the runs."""
    lines = [*_summary_lines(judged), f"source: {judged.source}"]
    if judged.expression and not judged.is_real:
        lines.append(f"checked: {judged.expression}")
    lines += [f"{answer.verdict}{answer.about and f' ({answer.about})'}: {answer.numbers}" for answer in judged.answers]
    lines += [f"not counted, all at {COSTS[cost]} (cost={cost}): {each}" for cost, each in judged.by_cost.items()]
    if judged.answers:
        lines.append(f"n = {judged.n}, {judged.clock} clock, scale {judged.scale}; {judged.task}; {judged.runs}")
    return _wrapped(lines, width, judged.command)


def _wrapped(lines: list[str], width: int, command: str) -> str:
    first, *rest = filter(None, lines)
    wrapped = [textwrap.fill(line, width, initial_indent="  ", subsequent_indent="    ") for line in rest]
    commands = [f"  {command}"] if command else []  # not wrapped, so that it can be copied
    return "\n".join([first, *wrapped, *commands, ""])


def verdicts(judged: list[Judged], scale: str, *, costs: bool = False) -> Table:
    """Return one row for each claim. `costs` adds the verdicts under general assumptions, which programs may read."""
    by_cost = dict.fromkeys(cost for each in judged for cost in each.by_cost if costs)
    has_real = any(each.scale in ON_A_CLUSTER for each in judged)
    columns = [
        Column("id", "id"),
        Column("claim", "claim", wraps=True),
        Column("verdict", "verdict" if has_real else LABELS[PAPER]),
        *([] if costs else [Column("model", "trained model")]),
        Column("n", "n", "count", spare=1),
        *(Column(cost, f"at {COSTS[cost]}") for cost in by_cost),
        Column("holding", "statements that hold", spare=2),
        Column(TODAY, LABELS[TODAY]),
        *([Column("basis", "basis", wraps=True)] if has_real else []),
    ]
    rows = []
    for each in judged:
        holding = next((outcome.holding for outcome in each.outcomes.values()), "")
        values = [*(getattr(each, key) for key in BRIEF), *map(each.by_cost.get, by_cost), holding or None]
        if not costs:
            values.insert(BRIEF.index("verdict") + 1, "much smaller" if each.is_small else None)
        basis = each.basis if each.is_real else "simulations of the paper's system" if each.by_system else each.reason
        rows.append([*map(Cell, [*values, _today(each), *[basis] * has_real])])
    return Table(_title(scale), columns, rows)


def table(judged: list[Judged], scale: str) -> Table:
    """Return one row for each claim, followed by one row for each of its answers."""
    columns = [
        Column("id", "claim"),
        Column("assumption", "with", wraps=True),
        Column("verdict", "verdict"),
        Column("numbers", "numbers", wraps=True),
        Column("n", "n", "count"),
        Column("clock", "clock"),
        Column("command", "command", wraps=True),
    ]
    rows = []
    for each in judged:
        words = [f"{each.claim}. {each.source}."]
        words += [f"Checked: {each.expression}"] if each.expression else []
        words += [f"Why: {each.reason}"] if each.reason else []
        words += [f"Basis: {each.basis}."] if each.basis else []
        answers = [("all together", each.verdict, " ".join(words), each.n)]
        for system, outcome in each.outcomes.items():
            answers.append((f"all on {system}", outcome.verdict, " ".join(_outcome_lines(system, outcome)), each.n))
        for cost, verdict in each.by_cost.items():
            answers.append((f"all at {COSTS[cost]}", verdict, f"cost={cost}", each.n))
        answers += [(answer.about, answer.verdict, answer.numbers, answer.n) for answer in each.answers]
        rows += [[Cell(value) for value in (each.id, *answer, each.clock, each.command)] for answer in answers]
    return Table(_title(scale), columns, rows, _notes(judged))


def _notes(judged: list[Judged]) -> list[str]:
    return [COSTS_NOTE] if any(each.by_cost for each in judged) else []


def _title(scale: str) -> str:
    return f"Claims of the papers, scale {scale}" + "; it has too few nodes to test them" * (scale == "laptop")
