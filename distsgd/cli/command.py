"""Checks the user's command before it starts, and finds the files that it has written."""

import contextlib
import math
import os
import re
import shlex
import shutil
import stat
import zlib
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path

from distsgd.errors import ConfigError, require

RUNNERS = re.compile(r"python[\d.]*|torchrun|accelerate|(ba|z)?sh")
SCRIPT_OR_CODE = re.compile(r"-\w*[cm].*|--module|[^-][^=]*\.(py|sh)")
MOST_ENTRIES = 20_000  # of each folder that is searched for results; it may hold a dataset
LOGS = ".log", ".out"
LARGEST_SCRIPT = 1 << 20  # bytes


def check(command: Sequence[str]) -> None:
    """Refuse a command that cannot start."""
    first = command[0]
    line = shlex.join(command)
    runner = "python" if first.endswith(".py") else "sh"
    if (program := shutil.which(first)) is None:
        require(not re.match(r"\w+=", first), "COMMAND", first, "sets a variable", f"write -- env {line}")
        is_script = Path(first).is_file() or re.fullmatch(r"\S+\.(py|sh)", first)
        require(not is_script, "COMMAND", first, "is a script and not a program", f"write -- {runner} {line}")
        require(" " not in first, "COMMAND", first, "is one word", f"leave out the quotes, or write -- sh -c {line}")
        raise ConfigError("COMMAND", first, "there is no such program on the PATH")
    _check_first_line(first, Path(program), f"write -- {runner} {line}")
    if RUNNERS.fullmatch(Path(first).name):
        script = next(filter(SCRIPT_OR_CODE.fullmatch, command[1:]), "-")
        is_there = script.startswith("-") or Path(script).exists() or shutil.which(script)
        require(is_there, "COMMAND", script, f"there is no such file in {Path.cwd()}", "check its name")


def _check_first_line(name: str, program: Path, remedy: str) -> None:
    with contextlib.suppress(OSError), program.open("rb") as file:
        start = file.read(256)
        first = start.partition(b"\n")[0]
        require(start.startswith(b"#!") or b"\0" in start[2:], "COMMAND", name, "does not begin with #!", remedy)
        has_return = first.startswith(b"#!") and first.endswith(b"\r")
        require(not has_return, "COMMAND", name, "has Windows line endings", "convert it with dos2unix")


class Fingerprint:
    """A checksum of a command's words, and of the small files that they name.

    A script counts as it was when first seen, because an edit does not reach a running command. Any other file counts
    as it is now, because it may be an output.
    """

    def __init__(self, words: Sequence[str]) -> None:
        self._words = [part for word in words for part in word.split("=")]
        self._scripts: dict[Path, bytes] = {}
        for word in words:
            self.note(word)

    def note(self, word: str) -> None:
        if word.endswith((".py", ".sh")) and (path := Path(word).absolute()) not in self._scripts:
            self._scripts[path] = _content(path)

    def including(self, script: str) -> str:
        """Return the checksum. The `script` that trains may be hidden in a shell script."""
        total = 0
        for word in (*self._words, script):
            path = Path(word).absolute()
            total = zlib.crc32(os.fsencode(word) + b"\0" + self._scripts.get(path, _content(path)), total)
        return f"{total:08x}"


def _content(path: Path) -> bytes:
    with contextlib.suppress(OSError):
        if path.is_file() and path.stat().st_size < LARGEST_SCRIPT:
            return path.read_bytes()
    return b""


def written_since(
    time_s: float, besides: Iterable[Path], outside: Iterable[Path] = (), until_s: float = math.inf
) -> list[str]:
    """Return the files that have got content since then, but no logs. The largest is first.

    They lie below the working folder, or at or below one of the paths `outside` it.
    """
    sizes = {}
    skipped = {Path.cwd(), *(each.resolve() for each in besides)}
    for root in (Path(), *(each for each in outside if each not in skipped)):
        for path in islice(_below(root, skipped), MOST_ENTRIES):
            with contextlib.suppress(OSError):
                found = path.lstat()
                is_new = stat.S_ISREG(found.st_mode) and time_s <= found.st_mtime < until_s
                if is_new and path.suffix not in LOGS and not _is_our_output(found) and os.access(path, os.R_OK):
                    sizes[str(path)] = found.st_size
    return sorted(filter(sizes.get, sizes), key=lambda name: -sizes[name])


def _below(root: Path, skipped: Collection[Path]) -> Iterator[Path]:
    """Yield a path and all below it that is not hidden, level by level."""
    yield root
    folders = deque([root])
    while folders:
        with contextlib.suppress(OSError), os.scandir(folders.popleft()) as entries:
            for entry in (each for each in entries if not each.name.startswith((".", "__"))):
                yield (path := Path(entry.path))
                if entry.is_dir(follow_symlinks=False) and path.absolute() not in skipped:
                    folders.append(path)


def _is_our_output(file: os.stat_result) -> bool:
    return any(os.path.samestat(file, os.fstat(descriptor)) for descriptor in (1, 2))
