"""Reads any samples of a script's loader, and knows the order in which the script alone would take them."""

import itertools
import operator
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch

from distsgd.core.quotas import Batch
from distsgd.errors import ConfigError
from distsgd.integrations.elastic.sources import Peekable, Streamed, length_of, parts_of, with_own_batches
from distsgd.own_loop.participant.participant import Participant
from distsgd.own_loop.split.shape import Shape
from distsgd.own_loop.split.split import Split

CPU = torch.device("cpu")


class IndexedData:
    """A `DataLoader` whose sampler names the samples of each batch. Its state is the order of the running epoch."""

    def __init__(self, loader: Any) -> None:
        self._inner = getattr(loader, "base_dataloader", loader)  # Accelerate's wraps one
        self._samplers = [*parts_of(self._inner.batch_sampler)]
        self._seeds = torch.Generator()  # of the loader's workers
        self.loader, self._due = with_own_batches(loader, self._seeds)
        vars(self.loader)["rng_types"] = None
        self.repeats: int = max(getattr(each, "repeat_count", 1) for each in self._samplers)
        self.has_groups = any(getattr(each, "mini_repeat_count", 1) > 1 for each in self._samplers)
        self.sets_epochs = True  # a plain script does that by itself
        self._samples = length_of(self._inner.dataset) or len(loader)
        self._epoch = -1
        self._order = torch.zeros(0, dtype=torch.int64, device=CPU)  # the borders of the batches, then their samples
        self._ahead: deque[Batch] = deque()  # all that is planned and not read yet
        self._next: deque[Batch] = deque()  # the end of that, which the loader has not asked for
        self._coming: Iterator[Batch] = iter(())
        self._reading: Peekable | None = None

    @property
    def batch_size(self) -> int:
        """That of one process. A sampler that does not tell it gets its mean."""
        outer = self._samplers[0]
        processes = getattr(outer, "num_processes", 1)
        if size := getattr(outer, "batch_size", None):
            return int(size // (processes if getattr(outer, "split_batches", False) else 1))
        return int(-(-self._samples // (len(outer) * processes)))

    def state_dict(self) -> dict[str, Any]:
        generators = [each.get_state() for each in self._generators()]
        return {"epoch": self._epoch, "order": self._order, "generators": generators, "samples": self._samples}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self._epoch = state["epoch"] if state["samples"] == self._samples else -1
        self._order = state["order"].clone()
        for generator, each in zip(self._generators(), state["generators"], strict=False):
            generator.set_state(each.clone())

    def _generators(self) -> list[torch.Generator]:
        found = (getattr(each, "generator", None) for each in (self._inner, *self._samplers))
        return [each for each in found if isinstance(each, torch.Generator)]

    def enter(self, epoch: int, split: Split, participant: Participant) -> None:
        """Shuffle for an epoch, unless that is done. All machines take the order of the first."""
        if epoch == self._epoch:
            return
        self.close()
        by_process = participant.processes.gather(self._shuffled(epoch, participant))
        batches = [batch for row in zip(*by_process, strict=False) for batch in row]
        if split.terms.own != split.terms.shape:
            batches = _regrouped(batches, split.terms.shape)
        borders = itertools.accumulate(map(len, batches), initial=len(batches) + 1)
        self._order = split.of_first(torch.tensor([*borders, *itertools.chain(*batches)], device=CPU))
        self._epoch = epoch

    def forget_epoch(self) -> None:
        self._epoch = -1

    def _shuffled(self, epoch: int, participant: Participant) -> list[Batch]:
        """Draw the same random numbers as the loader would, in the same order."""
        inner = self._inner
        if hasattr(self.loader, "iteration"):
            self.loader.iteration = epoch
        for each in self._samplers:
            if self.sets_epochs and hasattr(each, "set_epoch"):
                each.set_epoch(epoch)
        if (common := getattr(self.loader, "synchronized_generator", None)) is not None:
            common.set_state(participant.processes.of_first(common.get_state()))
        batches = iter(inner.batch_sampler)
        self._seeds.set_state((inner.generator or torch.default_generator).get_state())
        if self._epoch < 0 or not inner.persistent_workers:
            torch.empty((), dtype=torch.int64, device=CPU).random_(generator=inner.generator)
        try:
            return [[*map(operator.index, batch)] for batch in batches]
        except TypeError:
            problem = "needs a sampler that yields whole numbers"
            raise ConfigError("--batch", "split", problem, "use --batch grow") from None

    def batches(self, first: int, end: int, processes: int) -> list[Batch]:
        """Return those that the processes of the first machine would take in turn, process by process."""
        order = self._order.numpy()  # its slices are faster
        count = int(order[0]) - 1
        places = [(place * processes + each) % count for each in range(processes) for place in range(first, end)]
        return [order[order[place] : order[place + 1]].tolist() for place in places]

    def examples(self, count: int) -> Batch:
        """They are spread, because a dataset may be sorted by class or length."""
        return [number * self._samples // count for number in range(count)]

    def expect(self, batches: list[Batch], later: Callable[[], Iterable[Batch]], is_plain: bool) -> None:
        """Make these the next batches. If the loader has read others ahead, it begins again."""
        unread = [*itertools.islice(self._coming, max(0, len(batches) - len(self._ahead)))]
        if self._reading is not None and [*self._ahead, *unread][: len(batches)] == batches:
            self._next.extend(unread)
            self._ahead.extend(unread)
            return
        self.close()
        if not is_plain:
            self._seeds.manual_seed(int(torch.randint(2**31, (), device=CPU)))
        self._ahead = deque(batches)
        self._next = deque(batches)
        self._coming = iter(later())
        self._due.due = self._feed()
        self._reading = Peekable(self.loader)

    def _feed(self) -> Iterator[Batch]:
        while True:
            while self._next:
                yield self._next.popleft()
            if (batch := next(self._coming, None)) is None:
                return
            self._ahead.append(batch)
            yield batch

    def read(self) -> Any:
        assert self._reading is not None
        self._ahead.popleft()
        return next(self._reading)

    def peek(self) -> Any:
        assert self._reading is not None
        return self._reading.peek()

    def close(self) -> None:
        """End the loader's workers. Accelerate keeps a list of the loaders that are being read."""
        self._reading = None
        state = getattr(self.loader, "gradient_state", None)
        if state is not None and any(each is self.loader for each in state.dataloader_references):
            self.loader.end()


def _regrouped(batches: list[Batch], shape: Shape) -> list[Batch]:
    samples = [*itertools.chain(*batches)]
    starts = range(0, (shape.length or 0) * shape.processes * shape.batch_size, shape.batch_size)
    return [samples[start : start + shape.batch_size] or samples[: shape.batch_size] for start in starts]


class StreamedData:
    """Any other loader. Each machine reads all its batches, and each counts as one sample that cannot be cut."""

    batch_size = 1
    repeats = 1
    has_groups = False
    sets_epochs = True

    def __init__(self, loader: Any) -> None:
        self.loader = loader
        self._stream = Streamed(loader)
        self._offset = 0
        self._kept = 0  # batches, because a step or a round may have to be repeated
        self._next: deque[Batch] = deque()

    def state_dict(self) -> dict[str, Any]:
        return {}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """The step tells the place in the stream."""

    def enter(self, epoch: int, split: Split, participant: Participant) -> None:
        self._offset = epoch * (split.terms.shape.length or 0)
        self._kept = 2 * sum(split.dealer.rounds) * split.terms.shape.accumulation

    def forget_epoch(self) -> None:
        """It has no order of its own."""

    def batches(self, first: int, end: int, processes: int) -> list[Batch]:
        return [[self._offset + place] for place in range(first, end)]

    def examples(self, count: int) -> Batch:
        return [0]

    def expect(self, batches: list[Batch], later: Callable[[], Iterable[Batch]], is_plain: bool) -> None:
        self._next = deque(batches)

    def read(self) -> Any:
        [number] = self._next.popleft()
        return self._stream.batch(number, number - self._kept)

    def peek(self) -> Any:
        """The stream keeps its last batches."""
        return self.read()

    def close(self) -> None:
        """The stream goes on into the next epoch."""
