"""The evaluations of a run whose workers may fail, and writing to a disk that may be full for a while."""

import contextlib
import json
import logging
import time
from collections.abc import Callable
from pathlib import Path

from distsgd.runner.errors import UnwritableError
from distsgd.runner.runs.files import Row, write_text, writing

log = logging.getLogger("distsgd")


class History:
    """Every worker keeps all evaluations, and hands them over with its state. So any can write the whole file."""

    def __init__(self, path: Path) -> None:
        self.path, self.text = path, ""
        self._stored: int | None = None  # the file's length when this worker last wrote it

    def write(self, row: Row) -> None:
        self.text += json.dumps(row) + "\n"

    def size(self) -> int:
        return len(self.text)

    def load(self, saved: str | int) -> None:
        """Some checkpoints have only the length of the file."""
        with contextlib.suppress(FileNotFoundError):
            self.text = saved if isinstance(saved, str) else self.path.read_text(encoding="utf-8")[:saved]

    def store(self) -> None:
        if self.path.exists() and self.path.stat().st_size == self._stored:
            with writing(self.path), self.path.open("a", encoding="utf-8") as file:
                file.write(self.text[self._stored :])
        else:
            write_text(self.path, self.text)
        self._stored = len(self.text)

    def close(self) -> None:
        pass


def is_written(write: Callable[[], object]) -> bool:
    """Try to write something that can be made up for later."""
    try:
        write()
    except UnwritableError as error:
        log.warning("distsgd: %s cannot be written (%s), and is tried again later", error.filename, error.strerror)
        return False
    return True


def write_patiently(write: Callable[[], object], timeout_s: float) -> None:
    deadline_s, pause_s = time.monotonic() + timeout_s, 0.5
    while time.monotonic() < deadline_s:
        if is_written(write):
            return
        time.sleep(pause_s := min(30, 2 * pause_s))
    write()
