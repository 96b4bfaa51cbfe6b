"""Reads the order of a script's samples from its sampler, and no further ahead than is useful."""

import itertools
import operator
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

import torch
from torch import Tensor

from distsgd.errors import UnshareableError, require_shareable
from distsgd.integrations.elastic.sources import parts_of
from distsgd.own_loop.script import random_states
from distsgd.participant.participant import Participant
from distsgd.split_batch.exactness import Inexact
from distsgd.split_batch.messages import GROW
from distsgd.split_batch.quotas import Batch
from distsgd.split_batch.shape import Shape
from distsgd.split_batch.split import Split

CPU = torch.device("cpu")
LONGEST_WHOLE = 1 << 24  # samples of an epoch that is read at once
FIRST_WINDOW = 64  # batches. Later windows grow, because the loader's workers start again with each
LARGEST_WINDOW = 1 << 20  # samples


class Begun(NamedTuple):
    """An epoch for which the script has made the iterator by itself, with the state that has seeded its workers."""

    batches: Iterator[Any]
    seeds: Tensor | None = None


def _seed_device(loader: Any) -> torch.device:
    """Return where torch draws the seed of a loader's workers."""
    return loader.generator.device if loader.generator else torch.empty(()).device


def _seed_state(loader: Any) -> Tensor:
    device = _seed_device(loader)
    state: Tensor = loader.generator.get_state() if loader.generator else random_states.read(device)[device.type]
    return state


class SampleOrder:
    """The batches of the running epoch, as the first machine's sampler gives them. Of a long one it holds a window."""

    def __init__(self, loader: Any) -> None:
        self.use(loader, loader)
        self.seeds = torch.Generator(_seed_device(self._inner))  # of its workers
        self.sets_epochs = True  # a plain script does that by itself
        self.begun: Begun | None = None
        self.window: int | None = None  # its batches, if the script may start an endless sampler anew after so many
        self.epoch = -1
        self.start = 0  # the place of the window
        self._numbers = torch.zeros(0, dtype=torch.int64, device=CPU)  # the borders of the batches, then their samples
        self._origin: dict[str, Any] = {}  # the random states with which a long epoch has begun
        self._reader: _Reader | None = None

    def use(self, loader: Any, copy: Any) -> None:
        """Take the order from this loader. Its `copy` reads the samples."""
        self.loader = copy
        self._inner = getattr(loader, "base_dataloader", loader)  # Accelerate's wraps one
        self._samplers = [*parts_of(self._inner.batch_sampler)]

    def state_dict(self) -> dict[str, Any]:
        state = {"epoch": self.epoch, "order": self._numbers, "generators": self._generator_states()}
        return state | ({"start": self.start, "origin": self._origin} if self._origin else {})

    def load_state_dict(self, state: dict[str, Any]) -> None:
        if (state["epoch"], state.get("start", 0)) != (self.epoch, self.start):
            self._reader = None
        self.epoch = state["epoch"]
        self.start = state.get("start", 0)
        self._numbers = state["order"].clone()
        self._origin = random_states.copied(state.get("origin", {}))
        self._set_generators(state["generators"])

    def has(self, places: range, processes: int) -> bool:
        """Return whether the window covers these places of the running epoch."""
        return not self._origin or (self.start <= places.start and places.stop <= self._end(processes))

    def _end(self, processes: int) -> int:
        return self.start + (int(self._numbers[0]) - 1) // processes

    def batches(self, places: range, processes: int) -> list[Batch]:
        """Return those that the processes of the first machine would take in turn, process by process."""
        numbers = self._numbers.numpy()  # its slices are faster
        count = int(numbers[0]) - 1
        found = [((place - self.start) * processes + each) % count for each in range(processes) for place in places]
        return [numbers[numbers[place] : numbers[place + 1]].tolist() for place in found]

    def read(self, epoch: int, places: range, split: Split, participant: Participant) -> None:
        """Read an epoch, or its window from these places on. All machines take the order of the first."""
        own = split.options.own
        shape = split.options.shape
        length = shape.length or 0
        per_place = shape.processes * shape.batch_size
        is_long = length * per_place > LONGEST_WHOLE
        if is_long:
            self.start = places.start
            window = self.window or min(max(FIRST_WINDOW, self.start), LARGEST_WINDOW // per_place)
            length = min(max(window, len(places)), length - self.start)
            per_own_place = own.processes * own.batch_size
            first = self.start * per_place // per_own_place
            batches = self._window(epoch, first, -(-length * per_place // per_own_place), participant)
        else:
            self.start = 0
            self._origin = {}
            batches = _Reader(self._begin(epoch, participant), 0).read(0, 2 * (own.length or 0) + 1)
        rows = [*zip(*participant.processes.gather(batches), strict=False)]
        batches = [batch for row in rows for batch in row]
        if own != shape:
            batches = _regrouped(batches, shape._replace(length=length))
        borders = itertools.accumulate(map(len, batches), initial=len(batches) + 1)
        self._numbers = split.of_first(torch.tensor([*borders, *itertools.chain(*batches)], device=CPU))
        self.epoch = epoch
        end = self._end(shape.processes)
        problem = f"has ended after {end:,} batches, although it had seemed to go on"
        require_shareable(self.has(places, shape.processes), "the sampler", ..., problem, "give it a true __len__")
        if not is_long and (
            end < length or (end > length and not split.options.is_free)
        ):  # frameworks end at the length
            split.note_inexact(Inexact.OTHER_LENGTH)

    def _window(self, epoch: int, first: int, count: int, participant: Participant) -> list[Batch]:
        """A machine that has not read the earlier windows passes over them, with the random numbers of back then."""
        if epoch != self.epoch:
            self._origin = random_states.read(_seed_device(self._inner)) | {"generators": self._generator_states()}
            self._reader = _Reader(self._begin(epoch, participant), first)
        elif self._reader is None or first < self._reader.first:
            with self._at_origin():
                self._reader = _Reader(self._begin(epoch, participant), first)
                self._reader.read_until(max(1, first))
        return self._reader.read(first, count)

    @contextmanager
    def _at_origin(self) -> Iterator[None]:
        device = _seed_device(self._inner)
        now = random_states.read(device)
        random_states.restore(self._origin, device)
        self._set_generators(self._origin["generators"])
        yield
        random_states.restore(now, device)

    def _begin(self, epoch: int, participant: Participant) -> Iterator[Any]:
        """Draw the same random numbers as the loader would, in the same order."""
        inner = self._inner
        begun = self.begun
        self.begun = None
        if begun is not None:
            if begun.seeds is not None:
                self.seeds.set_state(begun.seeds)
            return begun.batches
        if hasattr(self.loader, "iteration"):
            self.loader.iteration = epoch
        for each in self._samplers:
            if self.sets_epochs and hasattr(each, "set_epoch"):
                each.set_epoch(epoch)
        if (common := getattr(self.loader, "synchronized_generator", None)) is not None:
            common.set_state(participant.processes.of_first(common.get_state()))
        batches: Iterator[Any] = iter(inner.batch_sampler)
        self.seeds.set_state(_seed_state(inner))
        if self.epoch < 0 or not inner.persistent_workers:
            torch.empty((), dtype=torch.int64, device=self.seeds.device).random_(generator=inner.generator)
        return batches

    def _generators(self) -> list[torch.Generator]:
        found = (getattr(each, "generator", None) for each in (self._inner, *self._samplers))
        return [each for each in found if isinstance(each, torch.Generator)]

    def _generator_states(self) -> list[Tensor]:
        return [each.get_state() for each in self._generators()]

    def _set_generators(self, states: Iterable[Tensor]) -> None:
        for generator, state in zip(self._generators(), states, strict=False):
            generator.set_state(state.clone())


class _Reader:
    """One pass over a batch sampler. It keeps the batches from `first` on, because a step may be repeated."""

    def __init__(self, batches: Iterator[Any], first: int) -> None:
        self.first = first
        self._batches = batches
        self._kept: deque[Batch] = deque()
        self._count = 0  # of all that it has read
        self._last_asked = first

    def read_until(self, end: int) -> None:
        for batch in itertools.islice(self._batches, max(0, end - self._count)):
            if self._count >= self.first:
                self._kept.append(_whole_numbers(batch))
            self._count += 1

    def read(self, first: int, count: int) -> list[Batch]:
        self.read_until(first + count)
        while self.first < min(first, self._last_asked) and self._kept:
            self._kept.popleft()
            self.first += 1
        self._last_asked = first
        return [*itertools.islice(self._kept, first - self.first, first - self.first + count)]


def _whole_numbers(batch: Any) -> Batch:
    try:
        return [*map(operator.index, batch)]
    except TypeError:
        raise UnshareableError("--batch", "split", "needs a sampler that yields whole numbers", GROW) from None


def _regrouped(batches: list[Batch], shape: Shape) -> list[Batch]:
    samples = [*itertools.chain(*batches)]
    starts = range(0, (shape.length or 0) * shape.processes * shape.batch_size, shape.batch_size)
    return [samples[start : start + shape.batch_size] or samples[: shape.batch_size] for start in starts]
