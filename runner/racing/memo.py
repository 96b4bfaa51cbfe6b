"""Small files in which a race keeps what a repeated command must not measure or compute again."""

import contextlib
import hashlib
from pathlib import Path

from distsgd.runner.runs.files import Row, read_json, write_json


class Memo:
    def __init__(self, results_dir: str, subject: object) -> None:
        name = hashlib.sha256(repr(subject).encode()).hexdigest()[:16]
        self.file = Path(results_dir).expanduser() / ".raced" / name

    def read(self) -> Row:
        content = read_json(self.file) or {}
        return content if content.pop("subject", self.file.name) == self.file.name else {}

    def write(self, content: Row) -> None:
        with contextlib.suppress(OSError):  # the folder may belong to another user
            self.file.parent.mkdir(parents=True, exist_ok=True)
            write_json(self.file, content | {"subject": self.file.name})
