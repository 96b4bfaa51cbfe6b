"""Read and prefetch batches of images in loader processes.

Loaders need no /dev/shm, and their start-up is not training time. Crops and flips depend only on the seed, the epoch
and the image's index. The readers of `dataset.reader` differ by at most 2 of 255 levels.
"""

import multiprocessing
import os
import signal
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing import forkserver, resource_tracker
from multiprocessing.context import BaseContext
from multiprocessing.util import Finalize
from typing import Any, NamedTuple, Protocol

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data import pictures
from distsgd.runner.data.boxes import Boxes
from distsgd.runner.data.dataset import Batch
from distsgd.runner.data.files import reads_few
from distsgd.runner.data.folders import Images
from distsgd.runner.data.handover import Handover
from distsgd.runner.errors import DataError
from distsgd.runner.machine.lifeline import die_with_parent
from distsgd.runner.machine.memory import keep_freed_memory
from distsgd.runner.machine.sockets import make_room
from distsgd.runner.problems.randomness import seeded_torch

AHEAD_BYTES = 1 << 28  # the limit on prefetched pixels, for all streams of a dataset together
LEAST_AHEAD = 32  # a prefetched batch is cut into parts of at least this many images, as each part has a cost
WARNINGS = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM)  # a scheduler sends these to all processes of a job

Pixels = Tensor | Boxes  # a tensor is uint8 (B, 3, H, W)


class Reader(Protocol):
    def read(self, seed: int, epoch: int, numbers: Sequence[int]) -> np.ndarray | Boxes:
        """Return uint8 pixels (B, 3, H, W), or boxes. An image's augmentation depends only on (seed, epoch, number)."""


class Source(NamedTuple):
    """A `Reader` of image files, with the torchvision transform that turns a Pillow image into a tensor (3, H, W)."""

    images: Images
    transform: Any

    def read(self, seed: int, epoch: int, numbers: Sequence[int]) -> np.ndarray:
        pixels = []
        for number in numbers:
            image = pictures.read(self.images.path(number))
            with seeded_torch(seed, "augmentation", epoch, number):  # torchvision uses the global generator
                pixels.append(self.transform(image).numpy())
        return np.stack(pixels)


class Readers:
    """The loader processes of a dataset. All its streams share them, because there may be many virtual workers.

    They start with the first stream and end with the last. With 0 processes, the calling thread reads the images.
    An image has about `image_bytes`, and at most `most_bytes` if their sizes differ.
    """

    def __init__(self, sources: Mapping[str, Reader], image_bytes: int, processes: int, most_bytes: int = 0) -> None:
        self.sources, self.image_bytes, self.processes = sources, image_bytes, processes
        self.most_bytes = most_bytes or image_bytes
        self.streams = self.images_ahead = 0
        self.lock = threading.RLock()
        self._pool: ProcessPoolExecutor | None = None

    def join(self) -> None:
        self.streams += 1
        if self.processes and self._pool is None and not reads_few.get():
            self._handover = Handover()
            self._pool = ProcessPoolExecutor(self.processes, _context(), _start, (self.sources, self._handover))
            self._threads = ThreadPoolExecutor(2, "batches")

    def leave(self) -> None:
        with self.lock:
            self.streams -= 1
            if self.streams == 0 and self._pool is not None:
                self._pool.shutdown(cancel_futures=True)
                self._threads.shutdown(cancel_futures=True)
                self._handover.close()
                self._pool = None

    def wait_until_ready(self) -> None:
        """Start all processes and wait for them. The pool by itself starts one only when there is work for it."""
        ready: set[int] = set()
        with self._reporting_kills():
            while self._pool is not None and len(ready) < self.processes:
                ready.update(self._pool.map(_answer_after, [0.02] * 2 * self.processes))

    def may_prefetch(self, pending: int) -> bool:
        """Return whether a stream that already has this many pending batches may request another."""
        depth = max(1, 2 * self.processes // self.streams) if self._pool else 0
        return pending < depth and self.images_ahead * self.image_bytes < AHEAD_BYTES

    def request(
        self, source: str, seed: int, epoch: int, numbers: Sequence[int], device: torch.device, least: int = 1
    ) -> Callable[[], Pixels]:
        """Divide a batch for a device among the processes, in parts of at least `least` images.

        Return a function that waits for its pixels.
        """
        if self._pool is None:
            return lambda: _as_pixels(self.sources[source].read(seed, epoch, numbers))
        share = max(least, -(-len(numbers) // self.processes))
        place = self._handover.reserve(len(numbers) * self.most_bytes)
        with self._reporting_kills():
            parts = [
                self._pool.submit(_read, source, seed, epoch, numbers[at : at + share], place[at * self.most_bytes])
                for at in range(0, len(numbers), share)
            ]
        return self._threads.submit(self._collect, parts, place, device).result

    def _collect(self, parts: Sequence[Future["_Written"]], place: range, device: torch.device) -> Pixels:
        """Wait until the loaders have written a batch, and copy it into a new tensor."""
        with self._reporting_kills():
            written = [part.result() for part in parts]  # after an error, `place` stays reserved for the other parts
        if pinned := device.type == "cuda":
            torch.cuda.set_device(device)  # a new thread is on GPU 0, and pinning there would make a context on it
        pixels = torch.empty(sum(len(each.place) for each in written), dtype=torch.uint8, pin_memory=pinned)
        self._handover.take(place, pixels.numpy(), [each.place for each in written])
        if sizes := [size for each in written for size in each.boxes]:
            return Boxes(pixels, torch.tensor(sizes))
        return pixels.view(-1, *written[0].shape)

    @contextmanager
    def _reporting_kills(self) -> Iterator[None]:
        try:
            yield
        except BrokenProcessPool:
            for process in list((self._pool._processes or {}).values()) if self._pool else ():
                process.kill()  # the pool would send SIGTERM, which loaders ignore, and then wait forever
            problem = "a loader process was killed, perhaps because memory ran out"
            raise DataError("dataset.loader_processes", self.processes, problem, "use fewer") from None


@dataclass(eq=False)
class Stream:
    """`Batches` that are read from disk. Any order works, and consecutive batches are prefetched."""

    readers: Readers
    source: str
    select: Callable[[int], tuple[int, Sequence[int]]]  # draw -> its epoch and images
    labels: Tensor  # one for each image of the source
    finish: Callable[[Pixels, Tensor], Batch]  # turns pixels and their labels into a batch on `device`
    device: torch.device
    last_draw: float  # later batches are read only on demand, because a started read cannot be stopped
    seed: int = 0

    def __post_init__(self) -> None:
        self._next = 0
        self._pending: deque[tuple[Callable[[], Pixels], Sequence[int]]] = deque()
        self._leave: Callable[[], object] | None = None
        self._is_repeated = False  # a method has asked for a batch twice in a row
        self._last: Batch | None = None  # kept for such a method, because reading it again would drop those ahead

    def start(self) -> None:
        """Start the loader processes now, so that the first batch does not wait for them."""
        with self.readers.lock:
            self._join()
            self.readers.wait_until_ready()

    def __call__(self, draw: int) -> Batch:
        is_last = draw == self._next - 1
        self._is_repeated |= is_last
        if not self._is_repeated:
            return self._read(draw)
        if self._last is None or not is_last:
            self._last = self._read(draw)
        inputs, labels = self._last
        return inputs.clone(), labels.clone()  # a model may change its input

    def _read(self, draw: int) -> Batch:
        with self.readers.lock:
            self._join()
            for _ in range(self._next, min(draw, self._next + len(self._pending))):  # the worker has skipped these
                self._pop()
            if draw < self._next or not self._pending:
                self._drop_pending()
                self._request(draw)
            self._next = draw + 1
            wait_for_pixels, numbers = self._pop()
            while self._next + len(self._pending) <= self.last_draw and self.readers.may_prefetch(len(self._pending)):
                self._request(self._next + len(self._pending), LEAST_AHEAD)
        return self.finish(wait_for_pixels(), self.labels[list(numbers)])

    def close(self) -> None:
        with self.readers.lock:
            self._drop_pending()
            if self._leave is not None:
                self._leave()
                self._leave = None

    def _join(self) -> None:
        if self._leave is None:
            self.readers.join()
            # Leave at exit even if nobody calls `close`, or this process would wait forever for its idle loaders.
            # That must happen before the pool's queue closes, at priority 10.
            self._leave = Finalize(self, self.readers.leave, exitpriority=100)

    def _request(self, draw: int, least: int = 1) -> None:
        epoch, numbers = self.select(draw)
        self.readers.images_ahead += len(numbers)
        pixels = self.readers.request(self.source, self.seed, epoch, numbers, self.device, least)
        self._pending.append((pixels, numbers))

    def _pop(self) -> tuple[Callable[[], Pixels], Sequence[int]]:
        self.readers.images_ahead -= len(self._pending[0][1])
        return self._pending.popleft()

    def _drop_pending(self) -> None:
        while self._pending:
            self._pop()


_sources: Mapping[str, Reader]  # these two are set in each loader process
_handover: Handover


def _start(sources: Mapping[str, Reader], handover: Handover) -> None:
    """Set up a loader process. It ignores signals to the whole job, and ends with its training process."""
    global _sources, _handover
    _sources, _handover = sources, handover
    for number in (signal.SIGINT, *WARNINGS):
        signal.signal(number, signal.SIG_IGN)
    die_with_parent()
    keep_freed_memory()
    torch.set_num_threads(1)


def _answer_after(seconds: float) -> int:
    """Return this loader's process id. The delay lets another loader take the next request."""
    time.sleep(seconds)
    return os.getpid()


class _Written(NamedTuple):
    place: range
    shape: tuple[int, ...]  # of one image, unless the images are boxes
    boxes: list[list[int]]  # their sizes


def _read(source: str, seed: int, epoch: int, numbers: Sequence[int], at: int) -> _Written:
    """Hand over the pixels of these images."""
    found = _sources[source].read(seed, epoch, numbers)
    pixels, boxes = (found.pixels.numpy(), found.sizes.tolist()) if isinstance(found, Boxes) else (found, [])
    _handover.put(pixels, at)
    return _Written(range(at, at + pixels.size), pixels.shape[1:], boxes)


def _as_pixels(found: np.ndarray | Boxes) -> Pixels:
    return found if isinstance(found, Boxes) else torch.from_numpy(found)


def _context() -> BaseContext:
    """Start the fork server for the loaders, with the scheduler's warning signals blocked.

    Forking this process would copy the locks of gloo's and CUDA's threads. The server also imports torch only once.
    """
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["PIL.Image", "torchvision.transforms.v2"])
    make_room()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    for start in (resource_tracker.ensure_running, forkserver.ensure_running):  # the first unblocks SIGTERM
        signal.pthread_sigmask(signal.SIG_BLOCK, WARNINGS)  # the new process inherits the mask
        start()
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return context
