"""Leads the files that a script keeps open, such as its logs, into the private folder and back."""

import gc
import io
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from distsgd.integrations.muting.private_files import PrivateFiles

WITH_QUEUES = "SummaryWriter", "EventFileWriter"  # TensorBoard writes in a thread


def flush() -> None:
    """Write what the script has written so far."""
    for each in gc.get_objects():
        kind = type(each)
        if kind in (io.TextIOWrapper, io.BufferedWriter) or kind.__name__ in WITH_QUEUES:
            with suppress(OSError, ValueError):  # it is closed
                each.flush()


@contextmanager
def following(files: PrivateFiles) -> Iterator[None]:
    """Enclose a change of the muting. Each open file then goes on at the end of the one that it should write now."""
    numbers = dict(_open_logs(files))
    yield
    for number, path in numbers.items():
        with suppress(OSError):
            target = files.to_write(path, keeps_content=True)
            if not (target.exists() and os.path.samestat(target.stat(), os.fstat(number))):
                other = os.open(target, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
                os.dup2(other, number, inheritable=os.get_inheritable(number))
                os.close(other)


def _open_logs(files: PrivateFiles) -> Iterator[tuple[int, Path]]:
    """Yield the number and the real path of each. What is also open for reading may be a database."""
    for each in psutil.Process().open_files():
        path = Path(each.path)
        is_private = path.is_relative_to(files.root)
        if getattr(each, "mode", "r") in ("w", "a", "a+") and (is_private or path in files.scope):
            with suppress(OSError):
                if not any(os.path.sameopenfile(each.fd, output) for output in (1, 2)):
                    yield each.fd, files.real(path) if is_private else path
