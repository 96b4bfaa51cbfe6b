"""Reads the end of a .jsonl file while a run appends to it."""

import contextlib
import json
import os
from pathlib import Path

from distsgd.runner.runs.files import Row


class Tail:
    """Follows a file from its start, or with `new_only` from `last_bytes` before its present end."""

    def __init__(self, path: Path, new_only: bool = False, last_bytes: int = 0) -> None:
        self.path, self.offset = path, 0
        with contextlib.suppress(OSError):
            self.offset = max(0, path.stat().st_size - last_bytes) if new_only else 0

    def lines(self) -> list[bytes]:
        """Return the complete lines that were added since the last call."""
        text = b""
        with contextlib.suppress(OSError), self.path.open("rb") as file:
            self.offset = file.seek(min(self.offset, file.seek(0, os.SEEK_END)))  # a resumed run drops its last rows
            text = file.read()
        self.offset += text.rfind(b"\n") + 1
        return text.split(b"\n")[:-1]

    def new(self) -> list[Row]:
        """Return the complete rows that were added since the last call."""
        rows = []
        for line in self.lines():
            with contextlib.suppress(ValueError, RecursionError):  # reading may begin in the middle of a row
                rows.append(json.loads(line))
        return [row for row in rows if isinstance(row, dict)]
