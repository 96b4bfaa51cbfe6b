"""Locks a run so that only one launcher works on it, also on a shared file system. A killed launcher blocks nobody.

.<identity>.lock exists while the run is locked. It is held with flock(2), which ends with the process.
.<identity>.lease replaces flock on file systems without it. It is filelock's, and its holder touches it regularly.
"""

import contextlib
import errno
import fcntl
import os
import threading
import time
import warnings
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import IO, TYPE_CHECKING

if TYPE_CHECKING:
    from filelock import SoftFileLock

LEASE = ".lease"
HELD = (errno.EWOULDBLOCK, errno.EACCES)  # flock's errors if another process holds the lock
TOUCHED_S = 15.0  # how often the holder touches a lease
DEAD_S = 180.0  # another machine's lease expires after this; NFS may show a touch up to a minute late
WAIT_S = 0.02  # for a lease, which `deserted` may be probing
_leases: dict[Path, "SoftFileLock"] = {}  # held by this process


@contextlib.contextmanager
def lock(folder: Path) -> Iterator[bool]:
    """Try to lock a run, and yield whether that succeeded.

    After an OSError or a KeyboardInterrupt the run's state may be out of date, so the lock file is kept.
    `deserted` then reports the run as abandoned.
    """
    folder.parent.mkdir(parents=True, exist_ok=True)
    path = lock_file(folder)
    file, keep_file = _acquire(path), False
    if file is None:
        yield False
        return
    with file:
        try:
            yield True
        except OSError, KeyboardInterrupt:
            keep_file = True
            raise
        finally:
            with contextlib.suppress(OSError):  # a file system may have become read-only
                if not keep_file:
                    path.unlink(missing_ok=True)
                _release_lease(path.with_suffix(LEASE))


def deserted(folder: Path) -> bool:
    """Return whether a run's launcher was killed: the lock file exists, but nobody holds it."""
    path = lock_file(folder)
    with contextlib.suppress(OSError), path.open("rb") as file:
        return _flock(file, fcntl.LOCK_SH) is not False and not _is_leased(path.with_suffix(LEASE))
    return False


def has_flock(folder: Path) -> bool:
    path = folder / f".probe-{os.getpid()}.lock"
    try:
        with path.open("a+b") as file:
            return _flock(file, fcntl.LOCK_EX) is not None
    finally:
        path.unlink(missing_ok=True)


def lock_file(folder: Path) -> Path:
    return folder.parent / f".{folder.name}.lock"


def _flock(file: IO[bytes], kind: int) -> bool | None:
    """Return whether the file could be locked, or None without flock (Lustre by default, some FUSE and NFS mounts)."""
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except OSError as error:
        return False if error.errno in HELD else None
    return True


def _acquire(path: Path) -> IO[bytes] | None:
    """Open and lock the file. Return None if another launcher holds it."""
    lease = path.with_suffix(LEASE)
    while True:
        file = path.open("a+b")
        locked = _flock(file, fcntl.LOCK_EX)
        if (locked and not _is_still_at(file, path)) or (locked is False and _flock(file, fcntl.LOCK_SH)):
            file.close()  # the last holder has just removed the file, or `deserted` is probing it
            continue
        # Even with flock, another machine may have mounted the file system without it and hold a lease.
        acquired = _take_lease(lease) if locked is None else locked and not _is_leased(lease)
        if acquired:
            return file
        file.close()
        return None


def _is_still_at(file: IO[bytes], path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(file.fileno()), path.stat())
    except FileNotFoundError:
        return False


def _take_lease(lease: Path) -> bool:
    """Try to take a lease, and return whether that succeeded. filelock takes over a dead holder's or an expired one."""
    import filelock

    with warnings.catch_warnings(action="ignore", category=filelock.SoftFileLockLifetimeWarning):  # ours is touched
        held = filelock.SoftFileLock(lease, lifetime=DEAD_S, thread_local=False)
    try:
        held.acquire(timeout=WAIT_S, poll_interval=WAIT_S / 4)
    except filelock.Timeout:
        return False
    _leases[lease] = held
    _keep_touching()
    return True


def _release_lease(lease: Path) -> None:
    if held := _leases.pop(lease, None):
        held.release()


@cache
def _keep_touching() -> None:
    """Renew all leases in one thread. A sweep may hold a thousand, and filelock's own leases have a thread each."""

    def touch() -> None:
        while True:
            time.sleep(TOUCHED_S)
            for lease in tuple(_leases):
                with contextlib.suppress(OSError):
                    os.utime(lease)

    threading.Thread(target=touch, name="leases", daemon=True).start()


def _is_leased(lease: Path) -> bool:
    """Return whether a living process holds the lease. Remove it if its holder has died on this machine."""
    try:
        if time.time() - lease.stat().st_mtime >= DEAD_S:
            return False
    except FileNotFoundError:
        return False
    if is_free := _take_lease(lease):
        _release_lease(lease)
    return not is_free
