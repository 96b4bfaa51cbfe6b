"""Reads the numbered batches that `Shares` hands out, from a loader that a framework has prepared for one machine.

The framework has already split that loader among the machine's processes. So all of them read the same numbers.
"""

import copy
import itertools
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sized
from contextlib import nullcontext, suppress
from typing import Any, cast

import torch
from torch.utils._pytree import tree_leaves
from torch.utils.data import DataLoader, IterableDataset

from distsgd.core.seeds import stream_seed
from distsgd.errors import require
from distsgd.integrations.seeding import seeded
from distsgd.own_loop.data.sampler import NumberedBatches
from distsgd.own_loop.data.shares import Shares

KEPT_BYTES = 256 << 20  # of a stream's batches, to which the machines may go back


def length_of(loader: Any) -> int | None:
    with suppress(TypeError, NotImplementedError):
        return len(loader)
    return None


def parts_of(sampler: Any) -> Iterator[Any]:
    """Yield a sampler, and those that it wraps."""
    yield sampler
    for name in ("batch_sampler", "sampler", "dataset", "_sampler"):
        if (inner := getattr(sampler, name, None)) is not None and (name != "dataset" or hasattr(inner, "_sampler")):
            yield from parts_of(inner)


class Peekable(Iterator[Any]):
    """An iterator that can show its next value."""

    def __init__(self, values: Iterable[Any]) -> None:
        self._values = iter(values)
        self._next: list[Any] = []

    def __next__(self) -> Any:
        return self._next.pop() if self._next else next(self._values)

    def peek(self) -> Any:
        self._next = [next(self)]
        return self._next[0]


class Indexed:
    """A `DataLoader` whose sampler names the samples of each batch. It reads only those of this machine.

    TRL's samplers for reinforcement learning yield each batch several times in a row. Those count as one.
    """

    def __init__(self, loader: Any, seed: int, per_epoch: int) -> None:
        inner = getattr(loader, "base_dataloader", loader)  # Accelerate's wraps one
        self.repeats: int = max(getattr(part, "repeat_count", 1) for part in parts_of(inner.batch_sampler))
        self.seed = seed
        self.numbered = NumberedBatches(self._order, -(-per_epoch // self.repeats))
        self._sampler = inner.batch_sampler
        self.loader, self._batches = with_own_batches(loader, None)  # its generator would seed all workers alike

    @staticmethod
    def fits(loader: Any) -> bool:
        inner = getattr(loader, "base_dataloader", loader)
        has_indices = isinstance(inner, DataLoader) and not isinstance(inner.dataset, IterableDataset)
        is_dispatched = type(loader).__name__ == "DataLoaderDispatcher"  # only its first process would draw
        return has_indices and not is_dispatched and length_of(inner.batch_sampler) is not None

    def take(self, shares: Shares, count: int | None) -> Iterator[Any]:
        batches = (each for each in self.numbered.drawn_by(shares) for _ in range(self.repeats))
        self._batches.due = itertools.islice(batches, count)
        return cast("Iterator[Any]", iter(self.loader))

    def _order(self, epoch: int) -> list[Any]:
        """All machines must shuffle alike, whatever random numbers they have drawn so far."""
        for part in parts_of(self._sampler):
            if hasattr(part, "set_epoch"):
                part.set_epoch(epoch)
            if isinstance(getattr(part, "generator", None), torch.Generator):
                part.generator = torch.Generator(part.generator.device).manual_seed(self.seed + epoch)
        with seeded(self.seed + epoch):
            return [copy.copy(batch) for batch in self._sampler][:: self.repeats]


def with_own_batches(loader: Any, generator: torch.Generator | None) -> tuple[Any, "_Batches"]:
    """Return a copy of a loader, and the batch sampler that tells it what to read."""
    inner = getattr(loader, "base_dataloader", loader)
    batches = _Batches(inner.batch_sampler)
    own = shallow_copy(inner)
    vars(own).update(batch_sampler=batches, _iterator=None, generator=generator)
    if inner is loader:
        return own, batches
    outer = shallow_copy(loader)
    outer.base_dataloader = own
    return outer, batches


def shallow_copy(loader: Any, kind: Any = None) -> Any:
    twin = object.__new__(kind or type(loader))
    vars(twin).update(vars(loader))
    return twin


class _Batches:
    """Takes the place of a batch sampler. Frameworks read its length and its sizes."""

    def __init__(self, original: Sized) -> None:
        self.due: Iterable[Any] = ()
        self._length = len(original)
        for name in ("batch_size", "drop_last", "num_processes", "split_batches"):
            if hasattr(original, name):
                setattr(self, name, getattr(original, name))

    def __iter__(self) -> Iterator[Any]:
        return iter(self.due)

    def __len__(self) -> int:
        return self._length


class Streamed:
    """Any other loader. Each machine reads all its batches, and passes over those of the others.

    It begins again at its end. To go back further than `KEPT_BYTES`, it reads everything again from the start.
    """

    repeats = 1

    def __init__(self, loader: Any, is_shared: bool = True) -> None:
        self.loader = loader
        self._seed = torch.initial_seed() if is_shared else None
        self._stream: Iterator[Any] | None = None
        self._next = self._nbytes = 0
        self._kept: OrderedDict[int, tuple[Any, int]] = OrderedDict()

    def take(self, shares: Shares, count: int | None) -> Iterator[Any]:
        for _ in itertools.count() if count is None else range(count):
            yield self.batch(shares.draw(), shares.floor)

    def batch(self, number: int, floor: int) -> Any:
        if number not in self._kept and (self._stream is None or number < self._next):
            self._stream, self._next, self._nbytes, self._kept = self._epochs(), 0, 0, OrderedDict()
        while number not in self._kept:
            assert self._stream is not None
            with nullcontext() if self._seed is None else seeded(stream_seed(self._seed, "stream", self._next)):
                batch = next(self._stream)  # a stream that shuffles must do so alike on all machines
            while self._kept and (next(iter(self._kept)) < floor or self._nbytes > KEPT_BYTES):
                self._nbytes -= self._kept.popitem(last=False)[1][1]
            leaves = tree_leaves(dict(batch) if hasattr(batch, "keys") else batch)
            nbytes = sum(getattr(each, "nbytes", 64) for each in leaves)
            self._kept[self._next], self._next, self._nbytes = (batch, nbytes), self._next + 1, self._nbytes + nbytes
        return copy.copy(self._kept[number][0])  # a trainer may take its labels out

    def _epochs(self) -> Iterator[Any]:
        for epoch in itertools.count():
            if hasattr(self.loader, "set_epoch"):
                self.loader.set_epoch(epoch)
            is_empty = True
            for batch in self.loader:
                is_empty = False
                yield batch
            problem = "has no batches" if epoch == 0 else "has ended, and cannot be read again"
            require(not is_empty, "the training data", ..., problem, "pass a loader that starts anew in each epoch")


def stop_reading(loader: Any) -> None:
    """Accelerate keeps a list of the loaders that are being read."""
    state = getattr(loader, "gradient_state", None)
    if state is not None and any(each is loader for each in state.dataloader_references):
        loader.end()
