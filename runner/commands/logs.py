"""`experiments logs`: prints the log of a rank or of a SLURM job."""

import os
import time
from collections import deque
from pathlib import Path

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.commands import status
from distsgd.runner.commands.options import ASK_SLURM_S, say, settled
from distsgd.runner.errors import ConfigError
from distsgd.runner.launchers import job_record, jobs
from distsgd.runner.runs.files import read_json
from distsgd.runner.runs.finding import read_run
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import ACTIVE, Run

POLL_S = 0.3


def path_of(run: Run, rank: int | None, *, submission: bool) -> Path:
    """Return the log to show. The default is that of the rank that failed first, or else of the first one present."""
    size = status.gpus_per_worker(run)
    if submission:
        if (path := status.job_log(run)) is None:
            raise ConfigError("--submission", ..., f"{run.folder} is not a SLURM job", "leave the flag out")
        if rank is None:
            return path
        if (job := job_record.of_worker(jobs.of(run.folder) or {}, rank // size)) is None:
            raise ConfigError("--rank", rank, f"has no job in {run.folder}", "see `experiments status`")
        return jobs.errors(run.folder, job)
    if rank is None:
        present = Rendezvous(run.folder).present() if run.status == "running" else []
        rank = (status.first_rank(run) if run.status == "failed" else min(present, default=0) * size) or 0
    path = RunFolder(run.folder).log_file(rank)
    ranks = sorted(int(log.stem[5:]) for log in path.parent.glob("rank-*.log"))
    submitted = len((jobs.of(run.folder) or {}).get("workers", ())) * size
    may_start = run.status in ACTIVE and rank < max(submitted, *ranks, 0)
    if ranks and rank not in ranks and not may_start:
        raise ConfigError("--rank", rank, f"has no log in {path.parent}; there are ranks {ranks[0]} to {ranks[-1]}")
    return path


def show(run: Run, path: Path, lines: int | None, *, follow: bool) -> None:
    """Print a log, or its last `lines`. With `follow`, keep printing new lines until the run ends."""
    say(f"==> {os.path.relpath(path)} <==")
    offset, asked_slurm = _print_from(path, 0, lines), -ASK_SLURM_S
    while follow and run.status in ACTIVE:
        time.sleep(POLL_S)
        if run.unsettled and time.monotonic() - asked_slurm >= ASK_SLURM_S:
            settled([run])
            asked_slurm = time.monotonic()
        run = read_run(run)  # before reading the log, so that its last lines are not missed
        offset = _print_from(path, offset)
    if run.status == "failed" and (report := read_json(path.with_suffix(".error.json"))):
        error = f"{report.get('traceback') or report.get('error')}".rstrip()
        if error.splitlines()[-1] not in path.read_text(encoding="utf-8", errors="replace"):
            print(error, flush=True)
    if not offset:
        say("the log is empty" if path.exists() else f"the log does not exist{' yet' if run.status in ACTIVE else ''}")
    reason = f" ({run.state['reason'].splitlines()[0]})" if run.state.get("reason") else ""
    say(f"==> {run.status}{reason} <==")


def _print_from(path: Path, offset: int, last_lines: int | None = None) -> int:
    """Print a file from a byte offset, or from its start if it has shrunk. Return the offset of its end."""
    try:
        with path.open("rb") as file:
            file.seek(offset if path.stat().st_size >= offset else 0)
            for line in file if last_lines is None else deque(file, last_lines):
                print(line.decode(errors="replace"), end="", flush=True)
            return file.tell()
    except FileNotFoundError:
        return 0
