"""Reading images from disk, ahead of those who ask for them, in processes that all of them share."""

from __future__ import annotations

import multiprocessing
import os
import signal
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from functools import partial
from multiprocessing import forkserver, resource_tracker
from multiprocessing.context import BaseContext
from multiprocessing.util import Finalize
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data import pictures
from distsgd.runner.data.folders import Images
from distsgd.runner.errors import DataError
from distsgd.runner.machine.lifeline import die_with_parent
from distsgd.runner.machine.sockets import make_room
from distsgd.runner.randomness import torchs_own

AHEAD_BYTES = 1 << 28
"""Of pixels read before they are asked for, by all who read in one process."""
WARNINGS = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM)
"""Signals by which a scheduler warns all processes of a job."""

Wanted = Callable[[int], tuple[int, Sequence[int]] | None]
"""The epoch and the numbers of the images of a batch, by its number; None after the last."""


class Source(NamedTuple):
    """Image files, and a transform of torchvision's that makes tensors (3, H, W) uint8 of them."""

    images: Images
    transform: Any

    def read(self, seed: int, epoch: int, numbers: Sequence[int]) -> np.ndarray:
        """(B, 3, H, W); what is random in the transform is a function of (seed, epoch, number)."""
        pixels = []
        for number in numbers:
            image = pictures.read(self.images.path(number))
            with torchs_own(seed, "augmentation", epoch, number):  # from which torchvision's transforms draw
                pixels.append(self.transform(image).numpy())
        return np.stack(pixels)


class Readers:
    """The loader processes of a data set, for all who read from it in this process: virtual workers are many.

    They begin with the first who reads and end with the last. Pixels come through pipes: /dev/shm is small in
    containers, and a tensor in it takes this process as long to receive.

    Args:
        sources: by name.
        image_bytes: of one as it comes out of them.
        processes: how many; 0 reads in the thread that asks.
    """

    def __init__(self, sources: Mapping[str, Source], image_bytes: int, processes: int) -> None:
        self.sources, self.image_bytes, self.processes = sources, image_bytes, processes
        self.users = self.bytes_ahead = 0
        self.lock = threading.RLock()
        self._pool: ProcessPoolExecutor | None = None
        self._threads: ThreadPoolExecutor | None = None

    def join(self) -> None:
        """One more reads."""
        with self.lock:
            self.users += 1
            if self.processes and self._pool is None:
                self._pool = ProcessPoolExecutor(self.processes, _context(), _start, (self.sources,))
                self._threads = ThreadPoolExecutor(2, "batches")

    def wait_until_ready(self) -> None:
        """Start all processes and wait for them. The pool by itself starts one only when there is work for it."""
        ready: set[int] = set()
        while self._pool is not None and len(ready) < self.processes:
            try:
                ready.update(self._pool.map(_answer_after, [0.02] * 2 * self.processes))
            except BrokenProcessPool:
                raise self._one_was_killed() from None

    def leave(self) -> None:
        """One fewer."""
        with self.lock:
            self.users -= 1
            if self.users == 0 and self._pool is not None and self._threads is not None:
                self._pool.shutdown(cancel_futures=True)
                self._threads.shutdown(cancel_futures=True)
                self._pool = self._threads = None

    def begin(
        self, source: str, seed: int, epoch: int, numbers: Sequence[int], *, pinned: bool
    ) -> Callable[[], Tensor]:
        """Ask for (B, 3, H, W) uint8; what is returned waits for it. All processes work on one batch."""
        if self._pool is None or self._threads is None:
            return partial(self._read_here, source, seed, epoch, numbers)
        share = -(-len(numbers) // self.processes)
        starts = range(0, len(numbers), share)
        try:
            parts = [self._pool.submit(_read, source, seed, epoch, numbers[at : at + share]) for at in starts]
        except BrokenProcessPool:
            raise self._one_was_killed() from None
        return self._threads.submit(self._joined, parts, pinned).result

    def _read_here(self, source: str, seed: int, epoch: int, numbers: Sequence[int]) -> Tensor:
        return torch.from_numpy(self.sources[source].read(seed, epoch, numbers))

    def _joined(self, parts: Sequence[Future[np.ndarray]], pinned: bool) -> Tensor:
        try:
            pixels = [torch.from_numpy(part.result()) for part in parts]
        except BrokenProcessPool:
            raise self._one_was_killed() from None
        shape = sum(map(len, pixels)), *pixels[0].shape[1:]
        return torch.cat(pixels, out=torch.empty(shape, dtype=torch.uint8, pin_memory=pinned))

    def _one_was_killed(self) -> DataError:
        """Ends the others: the executor does so by a signal that they ignore, and waits for them."""
        if self._pool is not None:
            for process in list((self._pool._processes or {}).values()):
                process.kill()
        return DataError(
            f"dataset.loader_processes={self.processes}: a loader process was killed, perhaps for lack of memory; "
            "use fewer"
        )


class Stream:
    """Batches of pixels by number, in any order; read ahead where they are asked for one after the other.

    Args:
        readers: that read them.
        source: its name among theirs.
        seed: keys the augmentation.
        wanted: says which images.
        ahead: whether the next number will be asked for next.
        pinned: whether the pixels go on to a GPU.
    """

    def __init__(
        self,
        readers: Readers,
        source: str,
        seed: int,
        wanted: Wanted,
        *,
        ahead: bool = True,
        pinned: bool = False,
    ) -> None:
        self._readers, self._wanted, self._reads_ahead = readers, wanted, ahead
        self._begin = partial(readers.begin, source, seed, pinned=pinned)
        self._next = 0
        self._ahead: deque[tuple[Callable[[], Tensor], int]] = deque()
        self._leave: Callable[[], object] | None = None

    def start(self) -> None:
        """Start the loader processes now, so that the first batch does not wait for them."""
        with self._readers.lock:
            self._join()
            self._readers.wait_until_ready()

    def _join(self) -> None:
        if self._leave is None:
            self._readers.join()
            # Also where nobody closes it: at its end a process waits for its loaders, and they for work. Before the
            # queue that tells them ends, which has priority 10.
            self._leave = Finalize(self, self._readers.leave, exitpriority=100)

    def __call__(self, number: int) -> Tensor:
        """(B, 3, H, W) uint8, on the CPU."""
        with self._readers.lock:
            self._join()
            if number != self._next:
                self._drop()
            self._next = number + 1
            if not self._ahead:
                self._ask(number)
            pixels, size = self._ahead.popleft()
            self._readers.bytes_ahead -= size
            self._read_ahead()
        return pixels()

    def _read_ahead(self) -> None:
        if not self._reads_ahead:
            return
        depth = max(1, 2 * self._readers.processes // self._readers.users) if self._readers.processes else 0
        while len(self._ahead) < depth and self._readers.bytes_ahead < AHEAD_BYTES:
            if not self._ask(self._next + len(self._ahead)):
                return

    def _ask(self, number: int) -> bool:
        """Begin with a batch; False where there is none."""
        wanted = self._wanted(number)
        if wanted is None:
            return False
        size = len(wanted[1]) * self._readers.image_bytes
        self._readers.bytes_ahead += size
        self._ahead.append((self._begin(*wanted), size))
        return True

    def _drop(self) -> None:
        self._readers.bytes_ahead -= sum(size for _, size in self._ahead)
        self._ahead.clear()

    def close(self) -> None:
        """Others may go on; the last takes the loader processes along. May be called twice."""
        with self._readers.lock:
            self._drop()
            if self._leave is not None:
                self._leave()
                self._leave = None


_sources: Mapping[str, Source]
"""Of a loader process."""


def _start(sources: Mapping[str, Source]) -> None:
    """The first thing in a loader process: it ends with its training process, and not on Ctrl-C.

    Ctrl-C reaches the whole process group, and a scheduler's warning all processes of a job; but the training process
    decides when its loaders end.
    """
    global _sources
    _sources = sources
    for number in (signal.SIGINT, *WARNINGS):
        signal.signal(number, signal.SIG_IGN)
    die_with_parent()
    torch.set_num_threads(1)


def _answer_after(seconds: float) -> int:
    """Return this loader's process id. The delay leaves the next question to another loader."""
    time.sleep(seconds)
    return os.getpid()


def _read(source: str, seed: int, epoch: int, numbers: Sequence[int]) -> np.ndarray:
    return _sources[source].read(seed, epoch, numbers)


def _context() -> BaseContext:
    """Loaders are forked from a server, which goes on where a scheduler warns all processes of a job.

    A fork of this process would copy the locks of gloo's and CUDA's threads; the server imports torch once for all.
    """
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["PIL.Image", "torchvision.transforms.v2"])
    make_room()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    for start in (resource_tracker.ensure_running, forkserver.ensure_running):  # the first lets SIGTERM through again
        signal.pthread_sigmask(signal.SIG_BLOCK, WARNINGS)  # which they inherit
        start()
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return context
