"""`experiments cancel`: cancels SLURM jobs, or marks jobs as ended that SLURM has forgotten."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from distsgd.runner.commands.options import say
from distsgd.runner.errors import QueueError
from distsgd.runner.launchers import jobs
from distsgd.runner.launchers import queue as slurm
from distsgd.runner.machine import locks
from distsgd.runner.runs.files import Row, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import shorten
from distsgd.runner.runs.run import ACTIVE, Run


def to_cancel(runs: Sequence[Run], queue: Mapping[Path, slurm.Job], *, over: bool) -> dict[Path, Row]:
    """Return the runs' jobs that SLURM lists, or with `over` those that it does not. Print why others are skipped."""
    chosen, local = {}, []
    for folder in (run.folder for run in runs if run.status in ACTIVE):
        job, listed = jobs.of(folder), folder in queue and queue[folder].status != "unknown"
        if job is None:
            local.append(folder)
        elif listed and over:
            say(f"{folder}: job {job['job']} is {queue[folder].state}, skipped; leave out --over to cancel it")
        elif listed or over:
            chosen[folder] = job
        else:
            say(f"skipped: {jobs.unknown(folder, job)}")
    if local:
        say(f"not a SLURM job, skipped (press Ctrl-C where it was started): {shorten(local, 3)}")
    return chosen


def end(chosen: Iterable[Path]) -> list[str]:
    """Record that the jobs of these runs have ended, and return a line about each."""
    lines = []
    for folder in chosen:
        jobs.end(folder)
        state = RunFolder(folder).state()
        lines.append(f"{folder}: {state.get('status')}: " + str(state.get("reason")).partition("\n")[0])
    return lines


def cancel(chosen: Mapping[Path, Row]) -> list[str]:
    """Cancel these jobs and return a line about each. If SLURM refuses, restore the states and raise `QueueError`."""
    before, lines = {}, []
    with ExitStack() as held:
        for folder, job in chosen.items():
            run = RunFolder(folder)
            if not held.enter_context(locks.lock(folder)):
                lines.append(f"{folder}: is being submitted right now, skipped; try again")
            elif run.status() in ACTIVE:  # write the state before scancel, so that the task does not requeue itself
                before[folder] = run.state()
                run.rewrite_state(before[folder], "interrupted", "cancelled by the user")
                lines.append(f"{folder}: job {job['job']} cancelled")
        try:
            current = jobs.each_job(jobs.of(folder) or chosen[folder] for folder in before)
            for cluster, group in jobs.by_cluster(current).items():
                slurm.cancel([job["job"] for job in group.values()], cluster)
        except QueueError:
            for folder, state in before.items():
                write_json(RunFolder(folder).state_file, state)
            raise
    return lines
