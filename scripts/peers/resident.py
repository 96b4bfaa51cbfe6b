"""Measures a process's resident memory on Linux, without the pages of files, which the system can drop."""

import ctypes
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from distsgd.runner.machine.memory import M_MMAP_THRESHOLD

SAMPLE_S = 0.01


def sizes(path: str = "/proc/self/status") -> dict[str, int]:
    """Return the sizes that a file in /proc lists, in bytes."""
    rows = map(str.split, Path(path).read_text().splitlines())
    return {row[0].rstrip(":"): 1024 * int(row[1]) for row in rows if row[-1] == "kB"}


class Meter:
    """Collects the `bytes` that each phase needs at its peak, beyond what the process held at first."""

    def __init__(self) -> None:
        ctypes.CDLL(None).mallopt(M_MMAP_THRESHOLD, 1 << 16)  # freed tensors go back to the system at once
        os.environ["THP_MEM_ALLOC_ENABLE"] = "1"  # torch then asks for huge pages, which halves the time for new ones
        self.bytes: dict[str, int] = {}
        self._empty = self._own(sizes())
        self._seen: list[dict[str, int]] = []
        threading.Thread(target=self._sample, daemon=True).start()

    def note(self, name: str) -> None:
        """Record what the process holds now."""
        self.bytes[name] = self._own(sizes()) - self._empty

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Record the peak of a block.

        The kernel's high-water mark misses nothing, but includes mapped files. Samples tell the two apart.
        """
        Path("/proc/self/clear_refs").write_text("5")
        self._seen = []
        yield
        seen = [*self._seen, sizes()]
        peak = max(seen[-1]["VmHWM"] - max(each["RssFile"] for each in seen), *map(self._own, seen))
        self.bytes[name] = max(self.bytes.get(name, 0), peak - self._empty)

    def _sample(self) -> None:
        while True:
            self._seen.append({key: size for key, size in sizes().items() if key.startswith("Rss")})
            time.sleep(SAMPLE_S)

    @staticmethod
    def _own(status: dict[str, int]) -> int:
        return status["RssAnon"] + status["RssShmem"]
