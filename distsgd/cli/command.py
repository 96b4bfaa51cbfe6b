"""Checks the user's command before it starts, and recognises it at a later start."""

import contextlib
import os
import re
import shlex
import shutil
import zlib
from collections.abc import Sequence
from pathlib import Path

from distsgd.errors import ConfigError, require

RUNNERS = re.compile(r"python[\d.]*|torchrun|accelerate|(ba|z)?sh")
SCRIPT_OR_CODE = re.compile(r"-\w*[cm].*|--module|[^-][^=]*\.(py|sh)")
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
