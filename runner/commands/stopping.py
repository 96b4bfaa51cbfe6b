"""Cancelling jobs, and submitting again what has failed or was interrupted."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from distsgd.runner.commands.options import say
from distsgd.runner.errors import QueueError
from distsgd.runner.runs.files import Row, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import shorten
from distsgd.runner.runs.run import ACTIVE, Run

if TYPE_CHECKING:
    from distsgd.runner.launchers.queue import Job

BY_THE_USER = "cancelled by the user"


def to_cancel(runs: Sequence[Run], queue: Mapping[Path, Job], *, over: bool) -> dict[Path, Row]:
    """Of these runs, those with a job that can be cancelled: folder -> job. Why others are left alone is said.

    Args:
        over: those instead of whose job SLURM does not say that it is there.
    """
    from distsgd.runner.launchers import jobs

    found: dict[Path, Row] = {}
    elsewhere: list[Path] = []
    for run in runs:
        job, known = jobs.of(run.folder), queue.get(run.folder)
        if run.status not in ACTIVE:
            continue
        if job is None:
            elsewhere.append(run.folder)
        elif over == (known is None or known.status == "unknown"):
            found[run.folder] = job
        elif over and known is not None:
            say(f"{run.folder}: job {job['job']} is {known.state}, left alone; without --over it is cancelled")
        else:
            say(f"left alone: {jobs.unknown(run.folder, job)}")
    if elsewhere:
        say(f"no job of SLURM, left alone (press Ctrl-C where it was started): {shorten(elsewhere, 3)}")
    return found


def end(chosen: Iterable[Path]) -> list[str]:
    """Take the jobs of these runs for over; a line for each."""
    from distsgd.runner.launchers import jobs

    lines = []
    for folder in chosen:
        jobs.end(folder)
        state = RunFolder(folder).state()
        lines.append(f"{folder}: {state.get('status')}: {str(state.get('reason')).partition(chr(10))[0]}")
    return lines


def cancel(chosen: Mapping[Path, Row]) -> list[str]:
    """Cancel the jobs of these runs and mark them interrupted; a line for each.

    Raises:
        QueueError: SLURM refuses; the runs are as they were.
    """
    from distsgd.runner.launchers import jobs, queue
    from distsgd.runner.machine import locks

    before: dict[Path, Row] = {}
    lines = []
    with ExitStack() as held:
        for folder, job in chosen.items():
            state = RunFolder(folder).state()
            if not held.enter_context(locks.lock(folder)):
                lines.append(f"{folder}: is being submitted just now, left alone; try again")
            elif RunFolder(folder).status() in ACTIVE:
                # First this, then scancel: a task that is told to stop sees that it must not requeue itself.
                RunFolder(folder).rewrite_state(state, "interrupted", BY_THE_USER)
                before[folder] = state
                lines.append(f"{folder}: job {job['job']} cancelled")
        try:
            for cluster, those in jobs.by_cluster({folder: chosen[folder] for folder in before}).items():
                queue.cancel([job["job"] for job in those.values()], cluster)
        except QueueError:
            for folder, state in before.items():
                write_json(RunFolder(folder).state_file, state)
            raise
    return lines


def resubmit(runs: Sequence[Run], results_dir: Path) -> int:
    """Continue these runs; see `resubmitting`, which is slow to import."""
    from distsgd.runner.commands import resubmitting

    return resubmitting.resubmit(runs, results_dir)
