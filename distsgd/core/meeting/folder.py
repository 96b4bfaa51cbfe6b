"""A folder as a meeting place. The server keeps its values in one too."""

import contextlib
import errno
import os
import stat
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

from distsgd.core.meeting.store import MOST_BYTES

NO_HARD_LINKS = errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EIO, errno.EMLINK, errno.EACCES, errno.EXDEV


class Folder:
    """A `Store`. Only the owner can read its files, and the group if that may write to their folder."""

    poll_s, relays = 0.0, False

    def __init__(self, path: Path) -> None:
        self.path = path

    def __str__(self) -> str:
        return str(self.path)

    def get(self, key: str) -> bytes | None:
        try:
            with (self.path / key).open("rb") as file:
                if os.fstat(file.fileno()).st_size > MOST_BYTES:
                    raise OSError(errno.EFBIG, f"{key} has more than {MOST_BYTES} bytes")
                return file.read()
        except FileNotFoundError, NotADirectoryError:
            return None

    def put(self, key: str, value: bytes) -> None:
        with _draft(self.path / key, value, must_last=False) as draft:
            draft.replace(self.path / key)

    def create(self, key: str, value: bytes) -> bool:
        file = self.path / key
        with _draft(file, value, must_last=True) as draft, contextlib.suppress(FileExistsError):
            try:
                os.link(draft, file)
            except OSError as error:
                if error.errno not in NO_HARD_LINKS:
                    raise
                _write_new(file, value, must_last=True)  # a reader may see this one half-written
            return True
        return self.get(key) == value  # on NFS, the answer to the first `link` may be lost

    def delete(self, key: str) -> None:
        (self.path / key).unlink(missing_ok=True)

    def names(self, folder: str) -> list[str]:
        """This also ends NFS's memory that a file in the folder is missing."""
        try:
            with os.scandir(self.path / folder) as entries:
                return [each.name for each in entries if not each.name.startswith(".")]
        except FileNotFoundError, NotADirectoryError:
            return []

    def relay(self, own: str, other: str, is_wanted: Callable[[], bool]) -> None:
        return None

    def close(self) -> None:
        pass


@contextlib.contextmanager
def _draft(file: Path, value: bytes, *, must_last: bool) -> Iterator[Path]:
    file.parent.mkdir(parents=True, exist_ok=True)
    draft = file.with_name(f".draft-{uuid.uuid4().hex}")
    try:
        _write_new(draft, value, must_last=must_last)
        yield draft
    finally:
        with contextlib.suppress(OSError):
            draft.unlink()


def _write_new(file: Path, value: bytes, *, must_last: bool) -> None:
    mode = 0o660 if file.parent.stat().st_mode & stat.S_IWGRP else 0o600
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as opened:
        opened.write(value)
        if must_last:
            opened.flush()
            os.fsync(opened.fileno())
