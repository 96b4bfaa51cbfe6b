"""The values of a server that a launcher runs."""

import contextlib
import errno
import re
import threading
from pathlib import Path

from distsgd.cli.terminal import say
from distsgd.core.elastic import seats
from distsgd.core.environment import env
from distsgd.core.meeting.folder import Folder

FULL = errno.ENOSPC, errno.EDQUOT, errno.EFBIG
RECORD = re.compile(rf"(.*/)?({seats.FOLDER}/\d+|worker-\d+)\.json")  # of a launcher or a worker
PART_OF_FINAL = re.compile(r".*/final(-\d+)?\.parts/.*")


class HostedFolder(Folder):
    """A `Folder` that keeps in memory what its full disk cannot take, so that `stop` and `status` still work.

    A final model must be on a disk, so it is refused then.
    """

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._in_memory: dict[str, bytes] = {}
        self._rewritten_s: dict[str, float] = {}  # the records of those who have not ended
        self._creating = threading.Lock()
        self._has_warned = False

    @property
    def is_needed(self) -> bool:
        """Whether a machine of any run on this server is alive."""
        return any(env.now() - time_s < seats.SILENT_S for time_s in [*self._rewritten_s.values()])

    def get(self, key: str) -> bytes | None:
        value = self._in_memory.get(key)
        return super().get(key) if value is None else value

    def put(self, key: str, value: bytes) -> None:
        if RECORD.fullmatch(key):
            self._rewritten_s[key] = float("-inf") if b'"has_ended": true' in value else env.now()
        try:
            super().put(key, value)
            self._in_memory.pop(key, None)
        except OSError as error:
            self._keep(key, value, error)

    def create(self, key: str, value: bytes) -> bool:
        with self._creating:
            if (known := self.get(key)) is not None:
                return known == value
            try:
                return super().create(key, value)
            except OSError as error:
                self._keep(key, value, error)
                return True

    def delete(self, key: str) -> None:
        self._in_memory.pop(key, None)
        self._rewritten_s.pop(key, None)
        super().delete(key)

    def names(self, folder: str) -> list[str]:
        start = f"{folder.rstrip('/')}/".lstrip("/")
        inside = {key.removeprefix(start).partition("/")[0] for key in [*self._in_memory] if key.startswith(start)}
        return [*inside.union(super().names(folder))]

    def close(self) -> None:
        """Write what is only in memory, if there is room by now."""
        for key, value in [*self._in_memory.items()]:
            with contextlib.suppress(OSError):
                super().put(key, value)

    def _keep(self, key: str, value: bytes, error: OSError) -> None:
        if error.errno not in FULL or PART_OF_FINAL.fullmatch(key):
            raise error
        self._in_memory[key] = value
        if not self._has_warned:
            self._has_warned = True
            say(f"THE DISK OF {self.path} IS FULL, so the meeting place keeps its records in memory; make room there")
