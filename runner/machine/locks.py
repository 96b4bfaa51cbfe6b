"""Locks a run so that only one launcher works on it, also on a shared file system. A killed launcher blocks nobody.

.<identity>.lock exists while the run is locked. It is held with flock(2), which ends with the process.
.<identity>.lease replaces flock on file systems without it. It names the holder, which touches it regularly.
"""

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

LEASE = ".lease"
HELD = (errno.EWOULDBLOCK, errno.EACCES)  # flock's errors if another process holds the lock
TOUCHED_S = 15.0  # how often the holder touches a lease
DEAD_S = 180.0  # another machine's lease expires after this; NFS may show a touch up to a minute late
_leases: set[Path] = set()  # held by this process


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
        except (OSError, KeyboardInterrupt):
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
    """Try to take a lease, and return whether that succeeded. Take over the lease of a dead process."""
    while True:
        try:
            with lease.open("x", encoding="utf-8") as file:  # only one process can create it, even on NFS
                file.write(f"{_machine()} {os.getpid()} {_start_time(os.getpid())} {platform.node()}\n")
        except FileExistsError:
            if _is_leased(lease):
                return False
        else:
            _leases.add(lease)
            _keep_touching()
            return True
        removal = lease.with_name(f"{lease.name}~")
        if not _take_lease(removal):  # another process is about to take it over
            return False
        if _is_stale(lease):
            lease.unlink(missing_ok=True)
        _release_lease(removal)


def _release_lease(lease: Path) -> None:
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
    """Return whether a living process holds the lease."""
    try:
        with lease.open("rb") as file:
            return _holder_lives(file)
    except FileNotFoundError:
        return False


def _is_stale(lease: Path) -> bool:
    """Return whether a dead process has left the lease behind. If it is just missing, a new one may appear any time."""
    try:
        with lease.open("rb") as file:
            return not _holder_lives(file) and _is_still_at(file, lease)
    except FileNotFoundError:
        return False


def _holder_lives(lease: IO[bytes]) -> bool:
    touched, words = os.fstat(lease.fileno()).st_mtime, lease.read().decode().split()
    if len(words) < 3 or words[0] != _machine():  # the lease is half written, or from another machine
        return time.time() - touched < DEAD_S
    return _start_time(int(words[1])) == words[2]


def _start_time(process: int) -> str | None:
    """Return when a process started, in clock ticks since boot, or None if it has ended."""
    try:
        stat = Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    return None if stat[0] in b"ZX" else stat[19].decode()


@cache
def _machine() -> str:
    """Identify this boot of this machine or container. Process ids are only valid within it."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        return f"{boot}/{Path('/proc/self/ns/pid').readlink()}"
    except OSError:
        return platform.node()
