"""Hands a plain script the batches of a `ScriptLoop`, and checks that it trains on them."""

import weakref
from collections.abc import Callable, Generator, Iterator
from typing import Any

import torch
from torch.utils.data import DataLoader, RandomSampler, SequentialSampler

from distsgd.integrations.elastic.sources import length_of
from distsgd.integrations.pytorch.loops import Loop, call_site
from distsgd.integrations.pytorch.refusals import NAME_LOADER, NO_LOADER, refusal
from distsgd.integrations.pytorch.stepping import Stepping
from distsgd.integrations.script_loop import ending
from distsgd.integrations.script_loop.loop import Place
from distsgd.integrations.split.data import IndexedData

SLACK = 0.02  # of the batches in an epoch. Samplers that sort by length vary a little
NEXT_TRAINING = "keep one loader, or make a new optimizer with each"
UNUSED = "does not train on the first batch of the loader that distsgd has taken for its training data"
AHEAD = "finds that the script reads one batch ahead. So when the machines change, a step is NOT EXACT"


class FromLoader:
    """The reading of a script with a training loader. `on_step` is called before each step begins."""

    def __init__(self, stepping: Stepping, loader: DataLoader[Any], on_step: Callable[[], None]) -> None:
        self.stepping = stepping
        self.loop = stepping.loop
        self.loader = loader
        self.on_step = on_step
        self.is_shared = True  # in the script's latest pass over the loader
        self.reads_ahead = False
        self._sites: set[object] = set()  # from which it has trained
        self._length = length_of(loader) or 0
        self._has_forward = False
        self._has_backward = False
        self._epoch: Callable[[], Epoch | None] = lambda: None  # weak, so that a `break` ends it
        self._ending: Epoch | None = None  # its end was read ahead

    def batches(self, loader: DataLoader[Any], loop: Loop | None, is_in_train_mode: bool) -> "Epoch | None":
        """Return None if the script reads this loader for something else."""
        trains = loop is not None and loop.trains and (is_in_train_mode or "train" in loop.names)
        if not _is_like(loader, self.loader):
            if trains and self._epoch() and not (self._has_backward or self._has_forward):
                raise refusal("reads two loaders in each step", "join them into one dataset", NO_LOADER)
            if not (trains and is_in_train_mode and call_site() in self._sites):
                return None
            self._adopt(loader)
        self.is_shared = trains or not self._sites or (loop is not None and call_site() in self._sites)
        if not self.is_shared:
            return None
        self._check_length(length_of(loader) or 0)
        self.stepping.check_last_step()
        self._sites.add(call_site())
        self.close()
        epoch = Epoch(self, self.loop.batches())
        self._epoch = weakref.ref(epoch)
        return epoch

    def _adopt(self, loader: DataLoader[Any]) -> None:
        """Take the order of the next epochs from a new loader of the same dataset."""
        data = self.stepping.passes.data if self.stepping.passes else None
        is_alike = loader.dataset is self.loader.dataset and type(loader) is type(self.loader) is DataLoader
        if not (isinstance(data, IndexedData) and is_alike and length_of(loader) == self._length):
            raise refusal("has replaced its training loader by another", NEXT_TRAINING)
        self.close()
        data.use(loader)
        self.loader = loader

    def _check_length(self, length: int) -> None:
        insists = self.stepping.passes is not None and self.stepping.passes.split.insists
        if abs(length - self._length) > SLACK * self._length * (not insists):
            raise refusal(f"has changed its training loader from {self._length} to {length} batches", NEXT_TRAINING)
        if length != self._length:
            self.loop.participant.say(f"keeps {self._length} batches in this epoch, although the loader has {length}")

    def next_of(self, epoch: "Epoch") -> Any:
        """A script that reads ahead gets a forecast of its next batch, when it begins to compute the last one."""
        if not torch.is_grad_enabled():
            raise refusal("evaluates on batches from its training iterator", "give the evaluation its own iter(loader)")
        if epoch.count and not self._has_backward:
            self._note_reading_ahead(epoch)
        epoch.count += 1
        if not (self.reads_ahead and epoch.count == 2):
            if not self.stepping.backward_passes:
                self.on_step()
            batch = next(epoch.batches)
            if epoch.count == 1 or not self.reads_ahead:
                return batch
        if self.stepping.ends_epoch:
            self._ending = epoch
            raise StopIteration
        return self.loop.peek()

    def _note_reading_ahead(self, epoch: "Epoch") -> None:
        if self._has_forward or epoch.count > 1:
            problem = f"{UNUSED}, trains without loss.backward(), or reads more than one batch ahead"
            raise refusal(problem, NAME_LOADER, NO_LOADER)
        self.reads_ahead = True
        if passes := self.stepping.passes:
            passes.options.may_repeat = False
            passes.options.reads_ahead = True
            passes.split.keep_alone("the script reads one batch ahead. Without that, shared steps are exact")
            if not passes.split.insists:
                self.loop.participant.say(AHEAD)

    def rest_of_epoch(self) -> Callable[[], None] | None:
        """Return what lets the running epoch go on once its training is abandoned, if that is possible."""
        epoch = self._epoch()
        data = self.stepping.passes.data if self.stepping.passes else None
        if not (epoch and isinstance(data, IndexedData) and (length := self.loop.feed.length)) or self.reads_ahead:
            return None
        places = range(self.loop.position.batches % length or length, length)
        if (batches := data.batches(places, 1)) is None:
            return None

        def go_on() -> None:
            epoch.batches.close()
            data.expect(batches, list, is_plain=True)
            epoch.rest = (data.read() for _ in batches)

        return go_on

    def before_forward(self) -> None:
        self._has_forward = True

    def note_indices(self, indices: object) -> None:
        pass

    def after_forward(self, inputs: object) -> None:
        pass

    def before_backward(self, loss: torch.Tensor) -> bool:
        """Return whether this pass belongs to a step."""
        place = self.loop.place
        self._has_backward = True
        return place is Place.IN_IDLE_BATCH or (place is Place.IN_BATCH and self.loop.feed.has_batch)

    def after_step(self) -> None:
        if not self.loop.is_idle:
            self._complete_epoch()

    def _complete_epoch(self) -> None:
        if self._ending is not None:
            next(self._ending.batches, None)
            self._ending = None

    def close(self) -> None:
        self._complete_epoch()
        if epoch := self._epoch():
            epoch.batches.close()


class Epoch(Iterator[Any]):
    """One pass of the script over its training loader."""

    def __init__(self, reading: FromLoader, batches: Generator[Any]) -> None:
        self.reading = reading
        self.batches = batches
        self.count = 0
        self.rest: Iterator[Any] | None = None  # if the script goes on without distsgd

    @property
    def is_outdated(self) -> bool:
        return self.rest is None and not ending.is_running(self.reading.loop)

    def __next__(self) -> Any:
        return self.reading.next_of(self) if self.rest is None else next(self.rest)


def _is_like(loader: DataLoader[Any], other: DataLoader[Any]) -> bool:
    """Some scripts make their loader anew for each epoch."""
    is_plain = type(loader.sampler) is type(other.sampler) in (RandomSampler, SequentialSampler)
    is_plain &= len({getattr(each.collate_fn, "__code__", id(each.collate_fn)) for each in (loader, other)}) == 1
    settings = "batch_size", "drop_last", "generator"
    is_same = loader.dataset is other.dataset and all(getattr(loader, key) == getattr(other, key) for key in settings)
    return loader is other or (is_plain and is_same and loader.batch_size is not None)
