"""Leads the files that a script keeps open, such as its logs, into the private folder and back."""

import fcntl
import gc
import io
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from distsgd.integrations.muting.private_files import PrivateFiles

WITH_QUEUES = "SummaryWriter", "EventFileWriter"  # TensorBoard writes in a thread


def flush() -> None:
    """Write what the script has written so far."""
    for each in gc.get_objects():
        kind = type(each)
        if kind in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom) or kind.__name__ in WITH_QUEUES:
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
                other = os.open(
                    target, os.O_RDWR | os.O_CREAT | (fcntl.fcntl(number, fcntl.F_GETFL) & os.O_APPEND), 0o666
                )
                os.lseek(other, 0, os.SEEK_END)
                os.dup2(other, number, inheritable=os.get_inheritable(number))
                os.close(other)


def _open_logs(files: PrivateFiles) -> Iterator[tuple[int, Path]]:
    """Yield the number and the real path of each. A real file that is also open for reading may be a database."""
    for link in [*Path("/proc/self/fd").glob("*")]:
        number = int(link.name)
        with suppress(OSError):
            path = Path(str(link.readlink()).removesuffix(" (deleted)"))  # another process may have unmuted already
            flags = fcntl.fcntl(number, fcntl.F_GETFL)
            is_output = any(os.path.sameopenfile(number, output) for output in (1, 2))
            if is_output or not flags & os.O_ACCMODE or not stat.S_ISREG(os.fstat(number).st_mode):
                continue
            if path.is_relative_to(files.root):
                yield number, files.real(path)
            elif flags & (os.O_WRONLY | os.O_APPEND) and path in files.scope:
                yield number, path
