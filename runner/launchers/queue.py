"""Calls squeue, sacct, scancel and scontrol. A command that fails or hangs raises `QueueError`.

A job that squeue does not list may still run: on another cluster, or hidden by a filter. So each call names the
cluster (None is this machine's own), and drops the environment variables that filter or redirect the answer.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from distsgd.runner.errors import QueueError

TIMEOUT_S, REQUEUE_TIMEOUT_S = 10.0, 60.0
# The final states. A requeued job is PENDING, even while SLURM cleans up its last attempt.
OVER = {
    *("BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE", "FAILED"),
    *("NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED", "TIMEOUT"),
}
WAITING = {
    *("PENDING", "REQUEUED", "REQUEUE_HOLD", "REQUEUE_FED", "RESV_DEL_HOLD", "SPECIAL_EXIT"),
    *("LAUNCH_FAILED", "RECONFIG_FAIL"),  # SLURM requeues or holds such a job
}
ELSEWHERE = "REVOKED"  # another cluster of the federation has taken the job
UNKNOWN = "UNKNOWN"  # our own state for a job of which SLURM has no record
STATUSES = {UNKNOWN: "unknown", "SUSPENDED": "suspended", "STOPPED": "suspended"}
REDIRECTING = ("SQUEUE_", "SACCT_", "SCANCEL_", "SLURM_CLUSTERS", "SLURM_WORKING_CLUSTER", "SLURM_TIME_FORMAT")
# --all includes hidden partitions. Fields without a width are not truncated, and none of these contains a |.
SQUEUE = ("squeue", "--noheader", "--array", "--all", "--states=all", "--format=%i|%T|%r|%N|%L")
SACCT = ("sacct", "--noheader", "--parsable2", "--format=JobID,State")
IDS_PER_COMMAND = 500


@dataclass(frozen=True)
class Job:
    """One line of squeue, or several that `together` has joined."""

    id: str  # 123, or 123_4 in an array
    state: str  # PENDING, RUNNING, ...; a job stays in squeue for some minutes after its end
    reason: str = ""  # why the job waits (Priority, Resources) or has ended
    nodes: str = ""  # n[1-4]
    left: str = ""  # until the time limit: 1-02:03:04, UNLIMITED
    missing: tuple[int, ...] = ()  # if this stands for all jobs of independent workers: the ranks that have none
    ending: int = 0  # and how many of those jobs SLURM is still cleaning up

    @property
    def alive(self) -> bool:
        return self.state not in OVER

    @property
    def waiting(self) -> bool:
        return self.state in WAITING

    @property
    def status(self) -> str:
        """The status that `experiments status` shows while the job is alive."""
        return "queued" if self.waiting else STATUSES.get(self.state, "running")


def together(name: str, jobs: Sequence[Job], missing: tuple[int, ...]) -> Job:
    """Describe the living jobs of independent workers as one job, which runs if any of them does."""
    started = [job for job in jobs if not job.waiting]
    first = next((job for job in started if job.status == "running"), (started or jobs)[0])
    counts = {"queued": len(jobs) - len(started) if started else 0, "without a job": len(missing)}
    notes = [f"{count} {what}" for what, count in counts.items() if count]
    nodes = ",".join(dict.fromkeys(job.nodes for job in started if job.nodes))
    reason, nodes = ("; ".join(filter(None, [text, *notes])) for text in (first.reason, nodes))
    return Job(name, first.state, reason, nodes, first.left, missing, sum(job.state == "COMPLETING" for job in jobs))


def available() -> bool:
    return shutil.which("squeue") is not None


def cluster() -> str | None:
    """Return the name of this machine's own cluster, if SLURM reports it."""
    try:
        found = re.search(r"^ClusterName\s*=\s*(\S+)", _ask(["scontrol", "show", "config"]), re.MULTILINE)
    except QueueError:
        return None
    return found[1] if found else None


def jobs(ids: Collection[str], cluster: str | None = None) -> dict[str, Job]:
    """Return what squeue knows about these jobs, by id."""
    where = f"--clusters={cluster}" if cluster else "--federation"  # which also works without a federation
    found: dict[str, Job] = {}
    for batch in _batches(ids):
        try:
            found |= parse(_ask([*SQUEUE, where, f"--jobs={','.join(batch)}"]))
        except QueueError as error:
            if "Invalid job id" not in str(error):  # squeue fails if it has forgotten the only job in the list
                raise
    return {job_id: job for job_id, job in found.items() if job_id in ids}


def parse(text: str) -> dict[str, Job]:
    """Parse the output of the command SQUEUE."""
    lines = (line.strip().split("|") for line in text.splitlines() if line.count("|") == 4)
    return {
        job_id: Job(job_id, state, "" if reason == "None" else reason, nodes, left)
        for ids, state, reason, nodes, left in lines
        for job_id in _expand_array(ids)
        if state != ELSEWHERE
    }


def _expand_array(ids: str) -> list[str]:
    """Turn `7_[1-2,5%3]`, SLURM's notation for a waiting array, into 7_1, 7_2 and 7_5."""
    array = re.fullmatch(r"(\d+)_\[([\d,:-]+)(?:%\d+)?\]", ids)
    return [f"{array[1]}_{index}" for index in expand_ranges(array[2])] if array else [ids]


def expand_ranges(text: str) -> list[int]:
    """Turn `0-2,4,5-9:2` into [0, 1, 2, 4, 5, 7, 9]."""
    ranges = re.findall(r"(\d+)(?:-(\d+))?(?::(\d+))?", text)
    return [n for first, last, step in ranges for n in range(int(first), int(last or first) + 1, int(step or 1))]


def history(ids: Iterable[str], cluster: str | None = None) -> dict[str, set[str]]:
    """Return the states that sacct remembers for these jobs. A cluster without accounting remembers none."""
    where = [f"--clusters={cluster}"] if cluster else []
    try:
        text = "\n".join(_ask([*SACCT, *where, f"--jobs={','.join(batch)}"], TIMEOUT_S / 2) for batch in _batches(ids))
    except QueueError:
        return {}
    states: dict[str, set[str]] = {}
    for job, step, state in re.findall(r"^([^.|\n]+)(\.[^|\n]+)?\|(\S+)", text, re.MULTILINE):  # 7.0|CANCELLED by 1000
        if not step or state == "OUT_OF_MEMORY":  # other states of steps mislead: srun cancels a step that fails
            for job_id in _expand_array(job):
                states.setdefault(job_id, set()).add(state)
    return states


def cancel(ids: Iterable[str], cluster: str | None = None) -> None:
    """Cancel jobs. A job that has already ended is no error."""
    for batch in _batches(ids):
        _ask(["scancel", "--quiet", *([f"--clusters={cluster}"] if cluster else []), *batch])


def requeue(job: str) -> None:
    _ask(["scontrol", "requeue", job], REQUEUE_TIMEOUT_S)


def _batches(ids: Iterable[str]) -> list[list[str]]:
    ordered = sorted(ids)
    return [ordered[start : start + IDS_PER_COMMAND] for start in range(0, len(ordered), IDS_PER_COMMAND)]


def _ask(command: list[str], timeout_s: float = TIMEOUT_S) -> str:
    variables = {key: value for key, value in os.environ.items() if not key.startswith(REDIRECTING)}
    variables["SLURM_BITSTR_LEN"] = "0"  # otherwise the indices of a waiting array are cut off after 64 characters
    return output_of(command, timeout_s, variables)


def output_of(command: list[str], timeout_s: float = TIMEOUT_S, env: Mapping[str, str] | None = None) -> str:
    """Run one of SLURM's commands, without a shell, and return its output."""
    name = command[0]
    try:
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=timeout_s, env=env)
    except subprocess.TimeoutExpired as error:
        raise QueueError(f"{name} has not answered within {timeout_s:g} s") from error
    except OSError as error:
        raise QueueError(f"{name} cannot be started: {error.strerror}") from error
    if done.returncode != 0:
        lines = done.stderr.strip().splitlines() or [f"exit status {done.returncode}"]
        raise QueueError(f"{name}: {lines[0].removeprefix(f'{name}: ').removeprefix('error: ')}")
    return done.stdout
