"""What the subcommands of `experiments` share: options, selecting runs, output and error messages."""

import contextlib
import difflib
import os
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from distsgd.core.conf.build import nearest
from distsgd.runner.errors import ConfigError
from distsgd.runner.report.formats import FORMATS, Table, markdown_prose, terminal
from distsgd.runner.report.unfinished import with_stand_ins
from distsgd.runner.request import catalogue
from distsgd.runner.runs.files import write_output
from distsgd.runner.runs.finding import filter_runs, find_runs, in_place_of, read_run, without_trials
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import shorten
from distsgd.runner.runs.run import Run
lazy from distsgd.runner.launchers import jobs
lazy from distsgd.runner.launchers.queue import Job

type Queue = Mapping[Path, Job]  # the jobs in SLURM's queue, by the folders of their runs
Format = StrEnum("Format", ["terminal", "markdown", "latex", "csv", "json"])
ASK_SLURM_S = 5.0  # the pause between queries to SLURM while following a run
BY = "all that differ, except the seed"
_RUNS = "Experiments, algorithms, run folders or run identities. The start of an identity is enough."
_WHERE = "Use only runs with this setting, such as nodes=4, nodes=4,8 or algorithm.overlap=1. May be repeated."


def option(text: str, *flags: str, metavar: str | None = None, default: str | bool = False) -> Any:
    """Declare an option with its help text. `default` describes the default in words."""
    return typer.Option(*flags, help=text, metavar=metavar, show_default=default)


def target_in(typed: str | None) -> float | str | None:
    """Return a target as a number, unless it names its score."""
    try:
        return None if typed is None else float(typed)
    except ValueError:
        return typed


def output_option(default: str) -> Any:
    return option("Write to this file.", "--output", "-o", default=default)


def complete_experiment(ctx: typer.Context, incomplete: str) -> list[str]:
    """Complete the name of an experiment for the shell."""
    with contextlib.suppress(LookupError, ValueError, OSError):
        runs = find_runs(ctx.params.get("results_dir") or "results")
        return sorted({run.group for run in runs if run.readable and run.group.startswith(incomplete)})
    return []


def _runs_argument(text: str, metavar: str | None = None, default: str | bool = "all") -> Any:
    return typer.Argument(help=text, metavar=metavar, show_default=default, autocompletion=complete_experiment)


Experiment = Annotated[str | None, _runs_argument("An experiment or algorithm: a folder below results/runs.")]
Which = Annotated[list[str] | None, _runs_argument(_RUNS, "RUNS")]
Named = Annotated[list[str] | None, _runs_argument(_RUNS, "RUNS", default=False)]
Where = Annotated[list[str] | None, option(_WHERE, "--where", metavar="KEY=VALUE")]
ResultsDir = Annotated[Path, typer.Option("--results-dir", help="The folder that holds runs/.")]


@contextlib.contextmanager
def user_errors() -> Iterator[None]:
    """Print a user's error without a traceback. Exit with 2 for wrong arguments, and 1 if there is nothing to show."""
    try:
        yield
    except LookupError as error:
        say(f"experiments: {error.args[0] if error.args else error}")
        raise typer.Exit(1) from None
    except ValueError as error:
        say(f"experiments: {error}")
        raise typer.Exit(2) from None
    except BrokenPipeError:
        raise
    except OSError as error:
        say(f"experiments: {error.filename or 'output'}: {error.strerror or error}")
        raise typer.Exit(1) from None


def is_folder(results_dir: Path) -> None:
    """Refuse a --results-dir that does not exist. Only the default may be missing."""
    if results_dir != Path("results") and not results_dir.is_dir():
        raise ConfigError("--results-dir", results_dir, "is not a folder", "give the folder that contains runs/")


def say(*lines: str | None) -> None:
    """Print lines to stderr, so that piped output stays clean."""
    for line in filter(None, lines):
        typer.echo(line, err=True)


def put(text: str, output: Path | None) -> None:
    """Print the text, or write it to a file and print the path."""
    if output:
        write_output(output, text)
    typer.echo(f"{output}\n" if output else text, nl=False)


def text_of(made: Table, table_format: Format, *, wrap: bool = True) -> str:
    """Format a table for standard output. On a terminal, fit it to the width."""
    if table_format != Format.terminal:
        return FORMATS[table_format](made)
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    colour = width is not None and "NO_COLOR" not in os.environ and os.environ.get("TERM") != "dumb"
    return terminal(made, width, colour=colour, wrap=wrap)


def prose(text: str, table_format: Format) -> str:
    """Format the sentences that go with a table."""
    return "\n".join(map(markdown_prose, text.split("\n"))) if table_format == Format.markdown else text


def read(
    results_dir: Path,
    experiment: str | None,
    where: Sequence[str] | None,
    trials: bool = False,
    stand_ins: bool = False,
) -> list[Run]:
    """Return an experiment's runs for a report, and print what could not be read.

    Tuning runs are left out, unless `trials` is set or a condition asks for them.
    With `stand_ins`, each result that is missing has a `StandIn`.
    """
    if experiment and "/" in experiment and catalogue.is_study(experiment):
        paper = experiment.partition("/")[0]
        remedy = f"name that folder, or use `run-experiment experiment={experiment}` or `experiments report {paper}`"
        raise ConfigError(experiment, ..., f"is a study, and shares the folder {paper}/<scale> with others", remedy)
    runs, _ = settled(find_runs(results_dir, experiment, tell=say))
    unreadable = {run.folder: run for run in runs if not run.readable}
    _print_problems(unreadable.values())  # now, because the filter fails if no run is left
    runs = with_stand_ins(runs) if stand_ins else runs
    chosen = filter_runs(runs if trials else without_trials(runs, where or ()), where or (), say)
    _print_problems(run for run in chosen if run.folder not in unreadable)
    return chosen


def _print_problems(runs: Iterable[Run]) -> None:
    say(*(f"{'skipped' if run.summary is None else 'unreadable:'} {run.problem}" for run in runs if run.problem))


def settled(runs: Sequence[Run]) -> tuple[list[Run], Queue]:
    """Ask SLURM about the runs whose jobs may have ended. Return the updated runs and the jobs still in the queue."""
    if not (folders := [run.folder for run in runs if run.unsettled]):
        return list(runs), {}
    queue = jobs.settle(folders, lambda message: say(f"warning: {message}"))
    return [read_run(run) if run.unsettled else run for run in runs], queue


def choose(results_dir: Path, which: Sequence[str] | None, where: Sequence[str] | None) -> tuple[list[Run], Queue]:
    """Return the readable runs that the argument RUNS selects, and their jobs."""
    folders = [folder for folder in map(Path, which or ()) if _is_run(folder)]
    names = [name for name in which or () if Path(name) not in folders]
    runs = [read_run(Run(folder, folder.parent.name, "unknown")) for folder in folders]
    _print_problems(runs)
    if names or not folders:
        found = find_runs(results_dir)
        _print_problems(found)
        readable = [run for run in found if run.readable]
        runs += [run for name in names for run in _runs_named(name, readable)] if names else readable
    runs, queue = settled(list({run.folder.absolute(): run for run in runs if run.readable}.values()))
    if not runs:
        raise LookupError("none of these runs can be read")
    chosen = filter_runs(runs, where or (), say)
    _print_problems(run for run in chosen if not run.readable)
    return [run for run in chosen if run.readable], queue


def the_run(results_dir: Path, which: str) -> tuple[Run, Queue]:
    """Select exactly one run."""
    runs, queue = choose(results_dir, [which], None)
    if len(runs) > 1:
        folders = shorten([run.folder for run in runs], 5)
        raise ConfigError(which, ..., f"means {len(runs)} runs, name one of them: {folders}")
    return runs[0], queue


def _is_run(folder: Path) -> bool:
    run = RunFolder(folder)
    return len(folder.parts) > 1 and (run.state_file.exists() or run.overrides_file.exists())


def _runs_named(name: str, runs: Sequence[Run]) -> list[Run]:
    """Look the name up as an experiment, an identity, the start of an identity, or a replaced algorithm."""
    group = name.strip("/").replace(":", ".")  # the runs of algorithm=mine:Mine are in mine.Mine
    found = [run for run in runs if f"{run.group}/".startswith((f"{group}/", f"{name.strip('/')}/"))]
    if found := found or [run for run in runs if run.identity == name]:
        return found
    found = [run for run in runs if run.identity.startswith(name)]
    if len(identities := sorted({run.identity for run in found})) > 1:
        problem = f"is the beginning of {len(identities)} identities, type more of it: {shorten(identities, 5)}"
        raise ConfigError(name, ..., problem)
    if found := found or in_place_of(group, runs, say):
        return found
    similar = difflib.get_close_matches(name, [run.identity for run in runs], cutoff=0.7)  # there may be thousands
    hint = (f"did you mean {' or '.join(similar)}? " if similar else "") + nearest(name, {run.group for run in runs})
    raise ConfigError("run", ..., f"there is no experiment, identity or folder {name!r}", hint)


def names_in(text: str | None) -> list[str] | None:
    """Split a comma-separated option."""
    return None if text is None else [name.strip() for name in text.split(",") if name.strip()]
