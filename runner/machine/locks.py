"""Who holds a run: one launcher at a time, on this machine or a shared file system.

    .<identity>.lock    is there while the run is held, and is locked by flock(2), which ends with the process
    .<identity>.lease   where the file system has no flock: names the process, which touches it while it lives

What a killed launcher has left of them holds nobody up.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import platform
import threading
import time
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import IO

HELD = (errno.EWOULDBLOCK, errno.EACCES)
"""What flock answers where another has the lock; all else means that the file system has none: ENOSYS, ENOLCK,
EOPNOTSUPP, EINVAL (Lustre without `-o flock`, some FUSE and NFS mounts)."""
TOUCHED_S = 15.0
"""How often the holder of a lease touches it."""
DEAD_S = 180.0
"""Another machine's lease is nobody's after so long without a touch; clients of NFS see that up to a minute late."""


@contextlib.contextmanager
def lock(folder: Path) -> Iterator[bool]:
    """Hold the run against other launchers, on this machine or a shared file system; False where one holds it.

    After an OSError or a KeyboardInterrupt the run's state may be out of date, so the file stays, for `deserted`.
    """
    folder.parent.mkdir(parents=True, exist_ok=True)
    path = lock_file(folder)
    file, unwritten = _locked(path), False
    if file is None:
        yield False
        return
    with file:
        try:
            yield True
        except (OSError, KeyboardInterrupt):
            unwritten = True
            raise
        finally:
            with contextlib.suppress(OSError):  # a file system may have become read-only
                if not unwritten:
                    path.unlink(missing_ok=True)
                _give_up(_lease(path))


def deserted(folder: Path) -> bool:
    """Whether a run's launcher was killed before it could say so: its lock is there, and nobody holds it."""
    path = lock_file(folder)
    try:
        file = path.open("rb")
    except OSError:  # it was never there, or cannot be asked
        return False
    with file:
        return _flock(file, fcntl.LOCK_SH) is not False and not _is_leased(_lease(path))


def has_flock(folder: Path) -> bool:
    """Whether the file system of a folder locks files."""
    path = folder / f".probe-{os.getpid()}.lock"
    try:
        with path.open("a+b") as file:
            return _flock(file, fcntl.LOCK_EX) is not None
    finally:
        path.unlink(missing_ok=True)


def lock_file(folder: Path) -> Path:
    """The file that exists while a launcher holds the run, or after one was killed."""
    return folder.parent / f".{folder.name}.lock"


def _lease(path: Path) -> Path:
    return path.with_suffix(".lease")


def _flock(file: IO[bytes], kind: int) -> bool | None:
    """Whether the file could be locked; None where its file system cannot say."""
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except OSError as error:
        return False if error.errno in HELD else None
    return True


def _locked(path: Path) -> IO[bytes] | None:
    """The file, open, and locked or leased; None where another launcher holds it."""
    lease = _lease(path)
    while True:
        file = path.open("a+b")
        locked = _flock(file, fcntl.LOCK_EX)
        if locked is None:
            mine = _take(lease)
        elif locked and _stands(file, path):
            mine = not _is_leased(lease)  # by a machine that has mounted the file system without flock
        elif locked or _flock(file, fcntl.LOCK_SH):
            file.close()  # its last holder has just removed it, or somebody asks whether there is one: see `deserted`
            continue
        else:
            mine = False
        if mine:
            return file
        file.close()
        return None


def _stands(file: IO[bytes], path: Path) -> bool:
    """Whether an open file still has its name."""
    try:
        return os.path.samestat(os.fstat(file.fileno()), path.stat())
    except FileNotFoundError:
        return False


_leases: set[Path] = set()
"""Those that this process holds."""


def _take(lease: Path) -> bool:
    """Make this process the holder of a lease; False where another one lives."""
    while True:
        try:
            with lease.open("x", encoding="utf-8") as file:  # one process alone can make it, also on NFS
                file.write(f"{_machine()} {os.getpid()} {_began(os.getpid())} {platform.node()}\n")
        except FileExistsError:
            if _is_leased(lease):
                return False
        else:
            _leases.add(lease)
            _keep_touching()
            return True
        removal = lease.with_name(f"{lease.name}~")
        if not _take(removal):  # another one is about to take it over
            return False
        if not _is_leased(lease):
            lease.unlink(missing_ok=True)
        _give_up(removal)


def _give_up(lease: Path) -> None:
    if lease in _leases:
        _leases.remove(lease)
        lease.unlink(missing_ok=True)


@cache
def _keep_touching() -> None:
    def touch() -> None:
        while True:
            time.sleep(TOUCHED_S)
            for lease in tuple(_leases):
                with contextlib.suppress(OSError):
                    os.utime(lease)

    threading.Thread(target=touch, name="leases", daemon=True).start()


def _is_leased(lease: Path) -> bool:
    """Whether a living process holds it."""
    try:
        with lease.open(encoding="utf-8") as file:
            touched, words = os.fstat(file.fileno()).st_mtime, file.read().split()
    except FileNotFoundError:
        return False
    if len(words) < 3 or words[0] != _machine():  # or it is being written
        return time.time() - touched < DEAD_S
    return _began(int(words[1])) == words[2]


def _began(process: int) -> str | None:
    """When a process of this machine began, in ticks since the machine did; None where it has ended."""
    try:
        stat = Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    return None if stat[0] in b"ZX" else stat[19].decode()


@cache
def _machine() -> str:
    """Where process ids mean the same: this machine since it was started, or a container on it."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        return f"{boot}/{Path('/proc/self/ns/pid').readlink()}"
    except OSError:
        return platform.node()
