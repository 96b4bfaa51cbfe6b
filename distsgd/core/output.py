"""What the processes of `distsgd join` print: it says "machine", and a failure to print it ends no training."""

import contextlib
import logging
import re
import sys
from collections.abc import Callable
from functools import partial

WORKER = re.compile(r"(?<![^\s(])worker(?=s?(?:['),.:;]|'s)?(?:\s|$))")  # not in a path, or in worker=


def survive_lost_output() -> None:
    """Drop what cannot be printed, because the terminal or the pipe is closed, or the log's disk is full."""
    for stream in (sys.__stdout__, sys.__stderr__):
        buffer = getattr(stream, "buffer", None)
        if (file := getattr(buffer, "raw", buffer)) is not None:
            vars(file).setdefault("write", partial(_write_or_drop, file.write))


def _write_or_drop(write: Callable[[bytes], int | None], data: bytes) -> int | None:
    with contextlib.suppress(OSError):
        return write(data)
    return len(data)


def with_machines(text: str) -> str:
    """Reword a message of the library for `distsgd join`, where each worker is a machine.

    >>> with_machines("worker 1 waits for 2 workers in /data/worker, so leave out worker=")
    'machine 1 waits for 2 machines in /data/worker, so leave out worker='
    """
    return WORKER.sub("machine", text)


class _AlwaysOn(logging.Logger):
    """A logger that survives `logging.config`, which by default disables all that exist."""

    disabled = property(lambda self: False, lambda self, value: None)


def print_warnings() -> None:
    """Print ours beside the launcher's lines, even if the script sends its logs to a file."""
    logger = logging.getLogger("distsgd")
    logger.__class__ = _AlwaysOn
    logger.addFilter(reword)
    logger.addHandler(logging.lastResort or logging.StreamHandler())
    logger.setLevel(logging.WARNING)
    logger.propagate = False


def reword(record: logging.LogRecord) -> bool:
    """Apply `with_machines` as a logger's filter."""
    record.msg = with_machines(record.getMessage())
    record.args = ()
    return True
