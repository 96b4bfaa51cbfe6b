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
from typing import TypeVar, cast

from distsgd.runner.errors import QueueError
from distsgd.runner.launchers import job_record, queue
from distsgd.runner.launchers.diagnosis import has_ended, verdict
from distsgd.runner.machine import locks
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import ACTIVE

CLOCK_SKEW_S = 5.0  # between nodes; a requeued job waits longer than this
Key = tuple[str | None, str]  # a job's cluster and id
K = TypeVar("K")


def warn(message: str) -> None:
    print(f"warning: {message}", file=sys.stderr)


def of(folder: Path) -> Row | None:
    """Return a run's job.json, with `job` (the id) and `log` (submitit's folder), or None if it has no job."""
    job = RunFolder(folder).job()
    return job if job is not None and isinstance(job.get("job"), str) and job_record.parts(job) else None


def results_dir(folder: Path) -> Path | None:
    """Return the folder above the runs/ that holds a run."""
    return next((parent.parent for parent in folder.absolute().parents if parent.name == "runs"), None)


def log_folder(folder: Path, job: Row) -> Path:
    return (results_dir(folder) or folder.absolute()) / str(job.get("log", ""))


def errors(folder: Path, job: Row) -> Path:
    """Return the file with the error output of srun and the batch script. It is in submitit's folder."""
    job = _last(folder, job) if "workers" in job else job
    return log_folder(folder, job) / f"{job['job']}_0_log.err"


def settle(folders: Iterable[Path], say: Callable[[str], None] = warn) -> dict[Path, queue.Job]:
    """Ask SLURM about these runs, and update the state of those whose job has ended or was requeued.

    Return the jobs that are still in the queue, or may be (`queue.UNKNOWN`). `say` prints warnings.
    """
    submitted = {folder: job for folder in folders if (job := _open_job(folder))}
    if not submitted or not queue.available():
        return {}
    unexplained = {folder for folder in submitted if RunFolder(folder).status() in ACTIVE or _halted(folder)}
    answers, alive = _ask(submitted, unexplained, say), {}
    for folder, job in submitted.items():
        parts = job_record.parts(job)
        if any(_key(part) not in answers for part in parts):
            continue
        found = [(part, answers[_key(part)]) for part in parts]
        if living := {part.get("worker"): answer for part, answer in found if isinstance(answer, queue.Job)}:
            missing = tuple(rank for rank in range(len(job.get("workers", ()))) if rank not in living)
            alive[folder] = living.get(None) or queue.together(job["job"], [*living.values()], missing)
            if alive[folder].waiting and RunFolder(folder).status() == "interrupted":
                _update_state(folder, job, None, say)
        elif folder in unexplained and all(final or _has_ended(folder, part) for part, final in found):
            _update_state(folder, job, cast("set[str]", answers[_key(_last(folder, job))]), say)
        elif RunFolder(folder).status() in ACTIVE:
            alive[folder] = queue.Job(job["job"], queue.UNKNOWN, unknown(folder, job))
    return alive


def _ask(
    submitted: Mapping[Path, Row], unexplained: set[Path], say: Callable[[str], None]
) -> dict[Key, queue.Job | set[str]]:
    """Return each job that is alive, and the final states of the others. Omit those of a cluster that is silent."""
    answers: dict[Key, queue.Job | set[str]] = {}
    wanted = each_job(submitted[folder] for folder in unexplained)
    for cluster, parts in by_cluster(each_job(submitted.values())).items():
        try:
            listed = queue.jobs({job for _, job in parts}, cluster)
        except QueueError as error:
            say(f"{error}; showing the last state that each run recorded")
            continue
        history = queue.history({job for _, job in parts.keys() & wanted} - listed.keys(), cluster)
        for key, part in parts.items():
            entry = listed.get(part["job"])
            states = {entry.state} if entry else history.get(part["job"], set())
            current = states - queue.OVER - {queue.ELSEWHERE}
            answers[key] = (entry or queue.Job(part["job"], min(current))) if current else states & queue.OVER
    return answers


def _key(part: Row) -> Key:
    return part.get("cluster"), part["job"]


def by_cluster(asked: Mapping[K, Row]) -> dict[str | None, dict[K, Row]]:
    """Group jobs by their cluster. None stands for this machine's own cluster."""
    here = queue.cluster() if any(job.get("cluster") for job in asked.values()) else None
    groups: dict[str | None, dict[K, Row]] = {}
    for key, job in asked.items():
        cluster = job.get("cluster") or os.environ.get("SLURM_CLUSTERS")  # older jobs do not record their cluster
        groups.setdefault(None if cluster == here else cluster, {})[key] = job
    return groups


def each_job(records: Iterable[Row]) -> dict[Key, Row]:
    """Return the jobs of several runs. A run with independent workers has more than one."""
    return {_key(part): part for record in records for part in job_record.parts(record)}


def _has_ended(folder: Path, part: Row) -> bool:
    return has_ended(folder, log_folder(folder, part), part["job"], _attempt_start(folder, part))


def _last(folder: Path, job: Row) -> Row:
    """Return the job of a run that wrote last. Its end is the end of the run."""

    def written(part: Row) -> float:
        return path.stat().st_mtime if (path := errors(folder, part)).exists() else 0.0

    return max(job_record.parts(job), key=written)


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
                last = _last(folder, job)
                since = _attempt_start(folder, last)
                status, (reason, rank) = verdict(folder, log_folder(folder, last), last["job"], final, since)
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


def _attempt_start(folder: Path, part: Row) -> float:
    """Return a Unix time before a job's last attempt. The state of a halted run does not have it."""
    if "worker" in part:  # the jobs of other workers also write the state
        return datetime.fromisoformat(part["submitted"]).timestamp() - CLOCK_SKEW_S
    with contextlib.suppress(ValueError):
        updated = datetime.fromisoformat(str(RunFolder(folder).state().get("updated")))
        return 0.0 if _halted(folder) else updated.timestamp() - CLOCK_SKEW_S
    return 0.0
