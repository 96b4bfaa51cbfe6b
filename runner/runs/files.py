"""Read and write the files of runs, so that no reader sees a half-written file."""

import contextlib
import json
import math
import os
import shutil
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from distsgd.core.files import Row, json_or_problem, read_json, replacing, write_json, write_text, writing
from distsgd.core.text import read_text
from distsgd.runner.errors import UnwritableError

__all__ = [
    "Row", "RowWriter", "finite", "json_or_problem", "read_json", "read_rows", "replacing", "unwritable",
    "write_json", "write_output", "write_text", "writing",
]  # fmt: skip
BLOCK = 4096  # file systems allocate this many bytes at a time


def unwritable(folder: Path) -> UnwritableError | None:
    """Try to write a file into the folder. Return the error, or None if it works."""
    probe = folder / f".probe-{os.getpid()}-{threading.get_ident()}"
    try:
        with writing(folder):
            probe.write_bytes(bytes(BLOCK))
    except UnwritableError as error:
        return error
    finally:
        with contextlib.suppress(OSError):
            probe.unlink(missing_ok=True)
    return None


def write_output(path: Path, content: bytes | str) -> None:
    """Write a file for the user, such as a table. An earlier one stays until the new one is whole and on the disk."""
    content = content.encode() if isinstance(content, str) else content
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.exists() and not path.is_file():  # such as /dev/stdout
        path.write_bytes(content)
        return
    with replacing(target := Path(os.path.realpath(path)) if path.is_symlink() else path) as temporary:
        with temporary.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        if target.exists():
            target.open("ab").close()  # a rename would ignore that the file is read-only
            shutil.copymode(target, temporary)


def finite(value: float) -> float | None:
    """Return None for NaN and infinity, which JSON cannot store."""
    return value if math.isfinite(value) else None


def read_rows(path: Path) -> Iterator[Row]:
    """Yield the rows of a .jsonl file. Skip the last row if it is still being written. A ValueError names the line."""
    lines = read_text(path).split("\n")
    for number, line in enumerate(lines, 1):
        try:
            row = json.loads(line, parse_int=_integer)
        except (ValueError, RecursionError) as error:
            if line.strip() and number < len(lines):
                why = "nested too deeply" if isinstance(error, RecursionError) else getattr(error, "msg", error)
                raise ValueError(f"{path}:{number}: no valid JSON ({why})") from error
        else:
            yield row


def _integer(digits: str) -> int | float:
    """Python refuses an int of thousands of digits, and cannot convert one of hundreds to a float."""
    return int(digits) if len(digits) < 300 else float(digits)


class RowWriter:
    """Appends rows to a .jsonl file, and flushes every `flush_s` seconds so that others can follow the run.

    A resumed run passes `kept`, the file's size in bytes at the checkpoint. Everything after that is cut off.
    With `goes_on`, only a row is cut off that a killed writer has left unfinished, and rows wait in memory while
    the disk is full.
    """

    def __init__(self, path: Path, flush_s: float = 0.25, kept: int | None = None, goes_on: bool = False) -> None:
        with writing(path):
            self.file: IO[bytes] = path.open("ab", buffering=0)
        self.path, self.goes_on, self._unwritten = path, goes_on, bytearray()
        if goes_on:
            with path.open("rb") as file:
                start = file.seek(max(0, self.file.tell() - BLOCK))
                kept = start + file.read().rfind(b"\n") + 1
        if kept is not None:
            self.file.truncate(min(kept, self.file.tell()))
            self.file.seek(0, os.SEEK_END)
        self.rows: list[Row] = []  # encoded in batches, so that most steps pay nothing
        self.flush_s = flush_s
        self.flushed = -flush_s  # flush the first row at once

    def write(self, row: Row) -> None:
        self.rows.append(row)
        if self.is_due:
            self.flush()

    @property
    def is_due(self) -> bool:
        return time.monotonic() - self.flushed >= self.flush_s

    def write_lines(self, lines: str) -> None:
        """Add rows that are already encoded, instead of using `write`. They wait for the next `flush`."""
        self._unwritten += lines.encode()

    def flush(self) -> None:
        with contextlib.suppress(*[UnwritableError] * self.goes_on):
            self.store()
        self.flushed = time.monotonic()

    def store(self) -> None:
        """Write all rows. After an `UnwritableError`, the next call writes the rest."""
        self._unwritten += "".join(json.dumps(row) + "\n" for row in self.rows).encode()
        self.rows.clear()
        with writing(self.path):
            while self._unwritten:
                del self._unwritten[: self.file.write(self._unwritten)]

    def size(self) -> int:
        """Flush, and return the file's size in bytes."""
        self.flush()
        return self.file.tell()

    def close(self) -> None:
        self.flush()
        self.file.close()
