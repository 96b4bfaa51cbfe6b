"""Updates the state of runs whose SLURM job has ended.

A job that is killed, cancelled or out of time cannot update state.json, so the next command that reads the run does.
A job counts as ended only if SLURM or the job's own output says so. A job that is missing from the queue may still run.
"""

import contextlib
import os
import shlex
import sys
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from pathlib import Path

from distsgd.runner.errors import QueueError
from distsgd.runner.launchers import queue
from distsgd.runner.launchers.diagnosis import has_ended, verdict
from distsgd.runner.machine import locks
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import ACTIVE

CLOCK_SKEW_S = 5.0  # between nodes; a requeued job waits longer than this


def warn(message: str) -> None:
    print(f"warning: {message}", file=sys.stderr)


def of(folder: Path) -> Row | None:
    """Return a run's job.json, with `job` (the id) and `log` (submitit's folder), or None if it has no job."""
    job = RunFolder(folder).job()
    return job if job is not None and isinstance(job.get("job"), str) else None


def results_dir(folder: Path) -> Path | None:
    """Return the folder above the runs/ that holds a run."""
    return next((parent.parent for parent in folder.absolute().parents if parent.name == "runs"), None)


def log_folder(folder: Path, job: Row) -> Path:
    return (results_dir(folder) or folder.absolute()) / str(job.get("log", ""))


def errors(folder: Path, job: Row) -> Path:
    """Return the file with the error output of srun and the batch script. It is in submitit's folder."""
    return log_folder(folder, job) / f"{job['job']}_0_log.err"


def settle(folders: Iterable[Path], say: Callable[[str], None] = warn) -> dict[Path, queue.Job]:
    """Ask SLURM about these runs, and update the state of those whose job has ended or was requeued.

    Return the jobs that are still in the queue, or may be (`queue.UNKNOWN`). `say` prints warnings.
    """
    submitted = {folder: job for folder in folders if (job := _open_job(folder))}
    if not submitted or not queue.available():
        return {}
    alive: dict[Path, queue.Job] = {}
    for cluster, runs in by_cluster(submitted).items():
        try:
            listed = queue.jobs({job["job"] for job in runs.values()}, cluster)
        except QueueError as error:
            say(f"{error}; showing the last state that each run recorded")
            continue
        unexplained = {folder for folder in runs if RunFolder(folder).status() in ACTIVE or _halted(folder)}
        history = queue.history({runs[folder]["job"] for folder in unexplained} - listed.keys(), cluster)
        for folder, job in runs.items():
            entry, log = listed.get(job["job"]), log_folder(folder, job)
            states = {entry.state} if entry else history.get(job["job"], set())
            final = states & queue.OVER
            if current := states - final - {queue.ELSEWHERE}:
                alive[folder] = entry or queue.Job(job["job"], min(current))
                if alive[folder].waiting and RunFolder(folder).status() == "interrupted":
                    _update_state(folder, job, None, say)
            elif folder in unexplained and (final or has_ended(folder, log, job["job"], _attempt_start(folder))):
                _update_state(folder, job, final, say)
            elif RunFolder(folder).status() in ACTIVE:
                alive[folder] = queue.Job(job["job"], queue.UNKNOWN, unknown(folder, job))
    return alive


def by_cluster(asked: Mapping[Path, Row]) -> dict[str | None, dict[Path, Row]]:
    """Group jobs by their cluster. None stands for this machine's own cluster."""
    here = queue.cluster() if any(job.get("cluster") for job in asked.values()) else None
    groups: dict[str | None, dict[Path, Row]] = {}
    for folder, job in asked.items():
        cluster = job.get("cluster") or os.environ.get("SLURM_CLUSTERS")  # older jobs do not record their cluster
        groups.setdefault(None if cluster == here else cluster, {})[folder] = job
    return groups


def unknown(folder: Path, job: Row) -> str:
    """Return the message for a job that SLURM does not know."""
    cluster = f" of cluster {job['cluster']}" if job.get("cluster") else ""
    command = f"experiments cancel --over {shlex.quote(os.path.relpath(folder))}"
    return f"SLURM has no record of job {job['job']}{cluster}; if you know that it has ended, run: {command}"


def end(folder: Path, say: Callable[[str], None] = warn) -> None:
    """Record that a run's job has ended, although SLURM does not confirm it."""
    if job := _open_job(folder):
        _update_state(folder, job, set(), say)


def _update_state(folder: Path, job: Row, final: set[str] | None, say: Callable[[str], None]) -> None:
    """Record how a run's job ended. `final` holds the states that SLURM remembers, or is None for a requeued job."""
    run = RunFolder(folder)
    try:
        with locks.lock(folder) as acquired:
            if not acquired or _open_job(folder) != job:  # another process submits the run, or has just done so
                return
            status, reason, rank = "queued", "requeued by SLURM", None
            if final is not None:
                since = _attempt_start(folder)
                status, (reason, rank) = verdict(folder, log_folder(folder, job), job["job"], final, since)
                if halted := _halted(folder):  # the run stopped cleanly, so the verdict only explains the signal
                    cause = reason if status == "interrupted" else "its job has ended"
                    status, reason, rank = "interrupted", f"{cause}; {halted}", None
            run.rewrite_state(run.state(), status, reason, rank=rank)
    except OSError as error:
        say(f"{folder}: the state of job {job['job']} cannot be written ({error.strerror})")


def _open_job(folder: Path) -> Row | None:
    """Return a run's job if it may still be in a queue."""
    return of(folder) if RunFolder(folder).status() in (*ACTIVE, "interrupted") else None


def _halted(folder: Path) -> str | None:
    """Return at which step and by which signal a run was stopped, if the cause of the signal is not yet recorded."""
    state = RunFolder(folder).state()
    reason = str(state.get("reason")).partition(";")[0]  # older runs have no `halted`
    return state.get("halted", reason if reason.startswith("stopped at step") else None) or None


def _attempt_start(folder: Path) -> float:
    """Return a Unix time before the job's last attempt. The state of a halted run does not have it."""
    with contextlib.suppress(ValueError):
        updated = datetime.fromisoformat(str(RunFolder(folder).state().get("updated")))
        return 0.0 if _halted(folder) else updated.timestamp() - CLOCK_SKEW_S
    return 0.0
