"""Makes a script's training loader one that distsgd can read: with torch's own iterator, and a true length."""

import copy
import inspect
import operator
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple, cast

import numpy as np
from torch import Tensor
from torch.utils.data import DataLoader, IterableDataset

from distsgd.integrations.elastic.sources import length_of, parts_of, shallow_copy
from distsgd.integrations.pytorch.iterators import reads_by_hand
from distsgd.integrations.seeding import seeded
from distsgd.integrations.split.order import LONGEST_WHOLE

ENDLESS = 10**12  # batches
MOST_LAPS = 4  # through the dataset. A sampler without a length that goes on after them counts as endless
LEAST_TRIED = 4096  # samples
MOST_TRIED = 1 << 20  # of a sampler whose source shows no endless loop
FOR_EVER = re.compile(r"while (True|1)\b|\bcycle\(|itertools\.(count|repeat)\(|in count\(")


class Measured:
    """A batch sampler, with the length that it has shown."""

    def __init__(self, batch_sampler: Any, length: int, batch_size: int) -> None:
        self.batch_sampler = batch_sampler
        self.length = length
        self.batch_size = batch_size

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[Any]:
        return cast("Iterator[Any]", iter(self.batch_sampler))


class Source(NamedTuple):
    """The loader that distsgd reads in place of the script's, and what it knows of that."""

    loader: DataLoader[Any] | None = None
    has_own_iterator: bool = False  # the script's class has an `__iter__`, which may count the batches
    has_stated_length: bool = True
    is_endless: bool = False
    per_epoch: int | None = None  # the batches of an endless sampler that such a class hands out at a time


def source_of(loader: DataLoader[Any], measures: bool) -> Source:
    """The `__iter__` of a subclass runs around our batches, so we read a copy without it."""
    kind = type(loader)
    has_own_iterator = kind.__iter__ is not DataLoader.__iter__
    is_needed = reads_by_hand(kind) or kind._get_iterator is not DataLoader._get_iterator
    measured = _measured(loader) if measures else None
    if measured is None and (is_needed or not has_own_iterator):
        return Source(loader, has_own_iterator)
    twin: DataLoader[Any] = shallow_copy(loader, kind if is_needed else DataLoader)
    vars(twin).update(batch_sampler=loader.batch_sampler if measured is None else measured, _iterator=None)
    is_endless = measured is not None and measured.length == ENDLESS
    per_epoch = length_of(loader) if is_endless and has_own_iterator else None
    return Source(twin, has_own_iterator, measured is None, is_endless, per_epoch)


def if_endless(loader: Any) -> Any:
    """Return a framework's loader with a length, if only its sampler keeps it from having one. Otherwise None."""
    inner = getattr(loader, "base_dataloader", loader)  # Accelerate's wraps one
    if not isinstance(inner, DataLoader) or length_of(loader) is not None:
        return None
    source = source_of(inner, measures=True)
    if source.has_own_iterator or not source.is_endless:
        return None
    if inner is loader:
        return source.loader
    outer = shallow_copy(loader)
    outer.base_dataloader = source.loader
    return outer


def _measured(loader: DataLoader[Any]) -> Measured | None:
    """Return None if the sampler's length is right, or if nothing more can be known."""
    sampler = loader.batch_sampler
    if sampler is None or isinstance(loader.dataset, IterableDataset):
        return None
    parts = [*parts_of(sampler)]
    stated = length_of(sampler)
    size = next((each for part in parts if isinstance(each := getattr(part, "batch_size", None), int)), 0)
    may_go_on = any(map(_may_go_on, parts))
    if stated is not None and (not may_go_on or stated * (size or 1) > LONGEST_WHOLE):
        return None
    most = max(LEAST_TRIED, MOST_LAPS * (length_of(loader.dataset) or 0)) if may_go_on else MOST_TRIED
    try:
        sizes, has_ended = _tried(loader, stated or length_of(loader), most)
    except Exception:  # such as a generator, which cannot be copied
        held = (each for part in parts for each in (part, *getattr(part, "__dict__", {}).values()))
        is_one_way = size and any(isinstance(each, Iterator) for each in held)
        return Measured(sampler, ENDLESS, size) if is_one_way else None
    if not sizes or (has_ended and stated is not None):
        return None
    return Measured(sampler, len(sizes) if has_ended else ENDLESS, size or -(-sum(sizes) // len(sizes)))


def _may_go_on(sampler: object) -> bool:
    """Return whether it might never end. Trying out any other could only disturb the generators that it shares."""
    for kind in type(sampler).__mro__:
        with suppress(OSError, TypeError):
            if not kind.__module__.startswith(("torch.", "typing")) and FOR_EVER.search(inspect.getsource(kind)):
                return True
    return isinstance(sampler, Iterator)


def _tried(loader: DataLoader[Any], length: int | None, most: int) -> tuple[list[int], bool]:
    """Read a copy of the sampler. Return the sizes of its batches, and whether it has ended."""
    sampler: Any = loader.batch_sampler
    values = (each for part in parts_of(sampler) for each in getattr(part, "__dict__", {}).values())
    uncopied = {id(each): each for each in values if each is loader.dataset or _is_data(each)}
    sizes: list[int] = []
    samples = 0
    with seeded(0):
        for batch in copy.deepcopy(sampler, uncopied):
            sizes.append(len([*map(operator.index, batch)]))
            samples += sizes[-1] or 1
            if len(sizes) > 2 * length if length else samples > most:
                return sizes, False
    return sizes, True


def _is_data(value: object) -> bool:
    """A sampler may shuffle its own lists and arrays, but not a dataset."""
    return hasattr(value, "__getitem__") and not isinstance(value, list | dict | np.ndarray | Tensor)
