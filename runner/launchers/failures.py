"""Finds the rank that failed first. When one rank dies, the others soon fail too, with a broken connection."""

import os
import re
import signal
from collections.abc import Container
from pathlib import Path
from typing import NamedTuple

from distsgd.runner.errors import RunFailedError
from distsgd.runner.runs.files import Row, read_json

LAST_LINES = 15
NO_SUMMARY = "all processes ended, but none wrote summary.json"
# What gloo, NCCL and the store raise when another rank has died.
LOST_CONNECTION = re.compile(
    "(closed|reset) by peer|[Bb]roken pipe|Socket closed|peer closed the connection|Connection was likely closed"
    "|The client socket has|[Gg]loo.*Connection refused|remote (process exit|error detected)|communicator was aborted"
)
OF_TORCH = re.compile(r"[\w.]*\b(RuntimeError|Dist\w*Error)\b")  # the types in which torch's distributed code says so
COMMUNICATION = re.compile(r"Dist\w*Error|NCCL|[Gg]loo|Timed out waiting")
NATIVE_EXCEPTION = re.compile(r"^ +what\(\): +(.+)$", re.MULTILINE)  # C++ prints this before it aborts


class Failure(NamedTuple):
    """Why a run failed, and on which rank. The first line of `text` is a summary."""

    text: str
    rank: int | None = None


def error_of(failure: Failure, hint: str = "") -> RunFailedError:
    error = RunFailedError(failure.text + hint)
    error.rank = failure.rank
    return error


def reports(log: Path, since: float = 0.0) -> list[Row]:
    """Return the exceptions that the ranks have written to a run's `log` folder since a Unix time, oldest first."""
    found = filter(None, map(read_json, log.glob("rank-*.error.json")))
    return sorted((report for report in found if report["time"] >= since), key=lambda report: report["time"])


def causes(found: list[Row]) -> list[Row]:
    return [report for report in found if not _has_lost_a_rank(report)]


def _has_lost_a_rank(report: Row) -> bool:
    """A report without a traceback is a message of ours, which may quote torch."""
    return bool(
        LOST_CONNECTION.search(report["error"]) and (OF_TORCH.match(report["error"]) or not report["traceback"])
    )


def raised(report: Row) -> Failure:
    """Describe a rank's exception. A report without a traceback is already a complete message."""
    if not report["traceback"]:
        return Failure(report["error"])
    return Failure(f"rank {report['rank']}: {report['error']}\n{report['traceback']}".rstrip(), report["rank"])


def killed(log: Path, rank: int, how: str) -> Failure:
    """Describe a rank that was killed, with the last lines of its log."""
    path = log / f"rank-{rank:05d}.log"  # missing if the process never started
    text = path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""
    if re.search("Aborted|SIGABRT", how) and (thrown := NATIVE_EXCEPTION.findall(text)):
        how += f", after {thrown[-1]}"
    return Failure("\n".join([f"rank {rank} {how}", *text.splitlines()[-LAST_LINES:]]), rank)


def first_failure(log: Path, rank: int, exit_code: int, among: Container[int] | None = None) -> Failure:
    """Find the first failure. Elastic launch names any one failed `rank`, and stops the others with SIGTERM."""
    if exit_code < 0:
        return killed(log, rank, f"was killed by {signal.Signals(-exit_code).name}")
    found, logs = [each for each in reports(log) if among is None or each["rank"] in among], os.path.relpath(log)
    reported = {report["rank"] for report in found}
    if rank not in reported:
        return Failure(f"rank {rank} ended with exit code {exit_code}; see {logs}", rank)
    if not causes(found):
        ended = {int(path.stem[5:]) for path in log.glob("rank-*.log") if not _was_terminated(path)}
        if silent := {each for each in ended - reported if among is None or each in among}:
            return Failure(f"rank {min(silent)} ended without an exception, or was killed; see {logs}", min(silent))
    return raised((causes(found) or found)[0])


def _was_terminated(log: Path) -> bool:
    """Return whether a log holds the stack dump that a rank prints on SIGTERM."""
    text = log.read_text(encoding="utf-8", errors="replace")
    return "(most recent call first)" in text and "Fatal Python error" not in text
