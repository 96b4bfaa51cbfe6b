"""Pass pixels from the loaders to their training process through an anonymous file in memory.

Pickling a batch into a pipe costs about as much as cropping it, and /dev/shm is too small in most containers.
"""

import os
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from multiprocessing.reduction import DupFd
from queue import Empty, SimpleQueue
from typing import Any

import numpy as np

from distsgd.runner.machine import libc

CLOSE_ON_EXEC = 1  # MFD_CLOEXEC


class Handover:
    """The training process reserves a place for each batch. Loaders put their parts there, and it takes the whole."""

    def __init__(self) -> None:
        self._descriptor, self._end = _anonymous_file(), 0
        self._free: defaultdict[int, SimpleQueue[range]] = defaultdict(SimpleQueue)  # by size

    def __getstate__(self) -> Any:
        return DupFd(self._descriptor)

    def __setstate__(self, state: Any) -> None:
        self._descriptor = state.detach()

    def reserve(self, size: int) -> range:
        """Return a free range of bytes. Only one thread at a time may call this."""
        try:
            return self._free[size].get_nowait()
        except Empty:
            self._end += size
            return range(self._end - size, self._end)

    def put(self, pixels: np.ndarray, at: int) -> None:
        flat, done = pixels.reshape(-1).data, 0
        while done < len(flat):  # one call moves at most 2 GB
            done += os.pwrite(self._descriptor, flat[done:], at + done)

    def take(self, place: range, into: np.ndarray, parts: Sequence[range]) -> None:
        """Copy the `parts` that the loaders wrote into one flat array, and free their reserved `place`."""
        rest = into.data
        for part in parts:
            while part:
                count = os.preadv(self._descriptor, [rest[: len(part)]], part.start)
                assert count, "the loaders wrote fewer bytes than they said"
                part, rest = part[count:], rest[count:]
        self._free[len(place)].put(place)

    def close(self) -> None:
        os.close(self._descriptor)


def _anonymous_file() -> int:
    try:
        return libc.call("memfd_create", b"distsgd-batches", CLOSE_ON_EXEC)
    except AttributeError, OSError:  # old C libraries and some sandboxes lack it
        with tempfile.TemporaryFile() as file:
            return os.dup(file.fileno())
