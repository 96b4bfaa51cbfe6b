"""Hash large files whole, and remember the result, so that only the first command after an edit reads them."""

import hashlib
import json
import os
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Self

from distsgd.core.files import write_text

READERS = 16  # threads; a network file system serves many requests as fast as one
SETTLED_NS = 2 * 10**9  # a file that is edited twice within this time may keep its times
LONG_BYTES = 5e9  # hashing this much takes long enough to say so
ANSWERS = ".data"  # a folder in results_dir; see `in_results`


class Whole(str):
    """A hash of all content. Earlier versions hashed only a sample of large data, and got `sampled`."""

    __slots__ = ("sampled",)
    sampled: str

    @classmethod
    def of(cls, whole: str, sampled: str) -> Self:
        made = cls(whole)
        made.sampled = sampled
        return made


def sampled(found: str) -> str:
    """Return the hash that earlier versions gave the same content."""
    return found.sampled if isinstance(found, Whole) else found


def in_results(found: str, results_dir: str, is_stored: Callable[[Path], bool], *, may_write: bool) -> str:
    """Return the hash under which a results folder knows some content. `is_stored` looks for the sampled one there.

    Stored runs keep their sampled hash, and so do new runs beside them, which tables must compare with them.
    The folder notes for which content that hash stands, so any later edit gives the whole hash.
    """
    whole, short, results = str(found), sampled(found), Path(results_dir).expanduser()
    if short == whole:
        return whole
    answer = results / ANSWERS / short
    with suppress(OSError):
        return short if answer.read_text(errors="replace") == whole else whole
    if not is_stored(results / "runs"):
        return whole
    if may_write:
        _write(answer, whole)
    return short


def cache_folder() -> Path:
    """Return the folder for what can be computed again. It may start with ~."""
    return Path(os.environ.get("DISTSGD_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache", "distsgd"))


def remembered(what: str, paths: Sequence[Path | str], compute: Callable[[], str]) -> str:
    """Return the result of `compute`, which is kept until one of these files changes."""
    key, newest_ns = hashlib.sha256(what.encode()), 0
    for path in paths:
        status = os.stat(path)  # noqa: PTH116 - a Path for each of a million images would take seconds
        key.update(f"{path!a} {status.st_ino} {status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}".encode())
        newest_ns = max(newest_ns, status.st_ctime_ns)
    entry = Path(os.path.expanduser(cache_folder()), "hashes", key.hexdigest())  # noqa: PTH111 - needs no home folder
    with suppress(OSError, ValueError):
        return str(json.loads(entry.read_bytes()))
    is_settled = time.time_ns() - newest_ns > SETTLED_NS
    found = compute()
    if is_settled:
        _write(entry, json.dumps(found))
    return found


def of_all(paths: Sequence[Path | str], *, by_folder: bool = False) -> str:
    """Hash the whole content of files, but not their names. With `by_folder`, a folder's files are one cache entry."""
    groups = [[*group] for _, group in groupby(paths, os.path.dirname if by_folder else None)]

    def of_group(group: list[Path | str]) -> str:
        return remembered("content", group, lambda: _joined([*map(_of_file, group)]))

    with ThreadPoolExecutor(READERS) as pool:
        return _joined([*pool.map(of_group, groups)])


def _of_file(path: Path | str) -> str:
    with Path(path).open("rb") as file:
        if (size := os.fstat(file.fileno()).st_size) > LONG_BYTES:
            print(f"Hashing {path} ({size / 1e9:.3g} GB); the hash is cached", file=sys.stderr, flush=True)
        return hashlib.file_digest(file, "sha256").hexdigest()


def _joined(digests: list[str]) -> str:
    return hashlib.sha256("".join(digests).encode()).hexdigest()


def _write(path: Path, text: str) -> None:
    """Write a file whole or not at all. A command also works where it cannot write."""
    with suppress(OSError):
        path.parent.mkdir(parents=True, exist_ok=True)
        write_text(path, text)
