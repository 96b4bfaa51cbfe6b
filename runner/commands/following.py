"""The arguments and help of `experiments status`, `logs`, `wait`, `cancel`, `resubmit` and `doctor`."""

import sys
from pathlib import Path
from typing import Annotated

import typer
from typer import Argument, Option

from distsgd.runner.commands import options
from distsgd.runner.commands.options import Format, Named, ResultsDir, Where, Which, choose, say, the_run, user_errors
from distsgd.runner.errors import QueueError, require
lazy from distsgd.runner.commands import resubmitting, stopping, waiting
lazy from distsgd.runner.commands.doctor import examine
lazy from distsgd.runner.commands.logs import path_of, show
lazy from distsgd.runner.commands.status import describe, table

RESULTS = Path("results")
Yes = Annotated[bool, Option("--yes", "-y", help="Do not ask for confirmation.")]


def register(app: typer.Typer) -> None:
    for command in (status, logs, wait, cancel, resubmit, doctor):
        app.command()(command)


def status(
    which: Which = None,
    where: Where = None,
    table_format: Annotated[Format, Option("--format", help="The output format.")] = Format.terminal,
    as_json: Annotated[bool, Option("--json", help="Short for --format json.")] = False,
    results_dir: ResultsDir = RESULTS,
) -> None:
    """Show each run's status, progress and remaining time.

    For a failed run, show the rank that failed first and its log file. The exit status is 1 if a run has failed.
    """
    with user_errors():
        runs, queue = choose(results_dir, which, where)
        chosen = Format.json if as_json else table_format
        raw = chosen in (Format.json, Format.csv)
        typer.echo(options.text_of(table(describe(runs, queue), raw=raw), chosen, wrap=False), nl=False)
    if any(run.status == "failed" for run in runs):
        raise typer.Exit(1)


def logs(
    run: Annotated[str, Argument(help="A run's folder, its identity, or the first characters of its identity.")],
    rank: Annotated[int | None, Option(help="The rank to show.", min=0, show_default="0, or the first to fail")] = None,
    follow: Annotated[bool, Option("--follow", "-f", help="Keep printing until the run ends.")] = False,
    lines: Annotated[int | None, Option("--lines", "-n", help="Show only this many lines from the end.", min=0)] = None,
    submission: Annotated[bool, Option("--submission", help="Show the output of the batch script and srun.")] = False,
    results_dir: ResultsDir = RESULTS,
) -> None:
    """Print the log of a rank, or of the run's SLURM job."""
    with user_errors():
        found, queue = the_run(results_dir, run)
        if (job := queue.get(found.folder)) and job.status == "unknown":
            say(job.reason)
        show(found, path_of(found, rank, submission=submission), lines, follow=follow)


def wait(
    which: Which = None,
    where: Where = None,
    timeout: Annotated[float | None, Option(metavar="SECONDS", help="When to give up.", show_default="never")] = None,
    results_dir: ResultsDir = RESULTS,
) -> None:
    """Wait until none of these runs is queued or running.

    The exit status is 0 if all runs have finished, 1 if any has not, and 124 after the timeout.
    """
    with user_errors():
        raise typer.Exit(waiting.wait(*choose(results_dir, which, where), timeout))


def cancel(
    which: Named = None,
    everything: Annotated[bool, Option("--all", help="Cancel all runs below results/runs.")] = False,
    where: Where = None,
    over: Annotated[bool, Option("--over", help="Mark jobs as ended if SLURM has no record of them.")] = False,
    yes: Yes = False,
    results_dir: ResultsDir = RESULTS,
) -> None:
    """Cancel the SLURM jobs of these runs.

    The runs are marked as interrupted. Their original command, or `experiments resubmit`, resumes them.
    """
    with user_errors():
        require(which or where or everything, "cancel", ..., "no runs are named", "name some, or use --all")
        chosen = stopping.to_cancel(*choose(results_dir, which, where), over=over)
        if not chosen:
            raise LookupError("none of these runs has a job to cancel; see `experiments status`")
        if len(chosen) > 1 and not yes:
            _confirm(f"Mark {len(chosen)} jobs as ended?" if over else f"Cancel {len(chosen)} jobs?")
        try:
            for line in stopping.end(chosen) if over else stopping.cancel(chosen):
                typer.echo(line)
        except QueueError as error:
            raise LookupError(f"nothing was cancelled: {error}") from error


def resubmit(which: Which = None, where: Where = None, yes: Yes = False, results_dir: ResultsDir = RESULTS) -> None:
    """Resume failed or interrupted runs from their last checkpoints.

    Each run keeps its original configuration. SLURM runs are submitted again; the others start on this machine.
    A living run with launcher.independent=true gets new jobs for the workers that have none.
    """
    with user_errors():
        runs, queue = choose(results_dir, which, where)
        lacking = {folder for folder, job in queue.items() if job.missing}
        stopped = [run for run in runs if run.status in ("failed", "interrupted") or run.folder in lacking]
        if not stopped:
            raise LookupError("none of these runs has failed or was interrupted")
        if len(stopped) > 1 and not (which or where or yes):
            _confirm(f"Resubmit {len(stopped)} runs?")
        raise typer.Exit(resubmitting.resubmit(stopped, results_dir))


def doctor(
    results_dir: ResultsDir = RESULTS,
    gpu: Annotated[bool, Option("--gpu", help="Also check that methods give the same loss on GPUs and CPUs.")] = False,
) -> None:
    """Check that this machine has what runs need, and suggest fixes.

    The checks cover Python, torch, GPUs, resource limits, environment variables, the network, SLURM, datasets and the
    results folder. The exit status is 1 if something is missing that every run needs.
    """
    raise typer.Exit(examine(results_dir, gpu))


def _confirm(question: str) -> None:
    require(sys.stdin.isatty(), "--yes", ..., f'there is no terminal to ask "{question}"', "add --yes to confirm")
    if not typer.confirm(question):
        say("nothing was done")
        raise typer.Exit(1)
