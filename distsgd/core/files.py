"""Read and write small files, so that no reader sees a half-written one."""

import contextlib
import json
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from distsgd.errors import UnwritableError

Row = dict[str, Any]
BLOCK = 8192  # bytes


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
    temporary = path.with_name(f".{path.name}.{uuid.uuid4().hex[:12]}")  # pids repeat across machines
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


def overwrite_json(path: Path, content: Row) -> None:
    """Like `write_json`, but on a full disk reuse the room that the file has. A reader may then see half of it."""
    text = json.dumps(content)
    try:
        write_text(path, text.ljust(BLOCK))
    except OSError:
        with path.open("r+", encoding="utf-8") as file:
            file.write(text.ljust(path.stat().st_size))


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
