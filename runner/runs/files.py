"""Read and write the files of runs, so that no reader sees a half-written file."""

import contextlib
import json
import math
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from distsgd.runner.errors import UnwritableError
from distsgd.runner.text import read_text

Row = dict[str, Any]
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


@contextlib.contextmanager
def writing(path: Path) -> Iterator[None]:
    """Turn an OSError in the block into an UnwritableError that names the path."""
    try:
        yield
    except OSError as error:
        raise UnwritableError(error.errno, error.strerror, str(path)) from error


@contextlib.contextmanager
def replacing(path: Path) -> Iterator[Path]:
    """Yield a temporary file, then rename it to `path`. Readers see either the old content or the new."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    with writing(path):
        try:
            yield temporary
            temporary.replace(path)
        except BaseException:
            with contextlib.suppress(OSError):
                temporary.unlink(missing_ok=True)  # free the space, in case the disk is full
            raise


def write_text(path: Path, text: str) -> None:
    """Replace the file atomically. File names that are not valid UTF-8 keep their bytes."""
    with replacing(path) as temporary:
        temporary.write_text(text, encoding="utf-8", errors="surrogateescape")


def write_json(path: Path, content: Row) -> None:
    write_text(path, json.dumps(content, indent=2) + "\n")


def finite(value: float) -> float | None:
    """Return None for NaN and infinity, which JSON cannot store."""
    return value if math.isfinite(value) else None


def json_or_problem(path: Path) -> tuple[Row, str | None]:
    """Return the object in a JSON file and None, or {} and the reason why it cannot be read."""
    try:
        content = json.loads(path.read_bytes())  # detects UTF-8, UTF-16 and UTF-32
    except OSError as error:
        return {}, f"{path}: {error.strerror}"
    except (ValueError, RecursionError) as error:
        return {}, f"{path}: no valid JSON ({error})"
    return (content, None) if isinstance(content, dict) else ({}, f"{path}: not a JSON object")


def read_json(path: Path) -> Row | None:
    """Return the object in a JSON file, or None if the file is missing or unreadable."""
    content, problem = json_or_problem(path)
    return None if problem else content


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
    With `goes_on`, only a row is cut off that a killed writer has left unfinished.
    """

    def __init__(self, path: Path, flush_s: float = 0.25, kept: int | None = None, goes_on: bool = False) -> None:
        with writing(path):
            self.file: IO[str] = path.open("a", buffering=1 << 16, encoding="utf-8")
        self.path = path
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
        if time.monotonic() - self.flushed >= self.flush_s:
            self.flush()

    def flush(self) -> None:
        with writing(self.path):
            self.file.writelines(json.dumps(row) + "\n" for row in self.rows)
            self.rows.clear()
            self.file.flush()
        self.flushed = time.monotonic()

    def size(self) -> int:
        """Flush, and return the file's size in bytes."""
        self.flush()
        return self.file.tell()

    def close(self) -> None:
        self.flush()
        self.file.close()
