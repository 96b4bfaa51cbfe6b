"""Reads any samples of a script's loader."""

import itertools
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch

from distsgd.errors import require
from distsgd.integrations.elastic.sources import Peekable, Streamed, length_of, parts_of, stop_reading, with_own_batches
from distsgd.integrations.split.order import CPU, SampleOrder
from distsgd.integrations.split.worker_times import WorkerTimes
from distsgd.participant.participant import Participant
from distsgd.split_batch.quotas import Batch
from distsgd.split_batch.split import Split

IGNORES_SAMPLER = (
    "does not take its indices from its batch_sampler, so all machines would train on THE SAME SAMPLES",
    "use a DataLoader that does not keep its iterator",
)


class IndexedData:
    """A `DataLoader` whose sampler names the samples of each batch. Its state is the order of the running epoch."""

    def __init__(self, loader: Any) -> None:
        self.order = SampleOrder(loader)
        self.use(loader)
        self.repeats: int = max(getattr(each, "repeat_count", 1) for each in self._samplers)
        self.has_groups = any(getattr(each, "mini_repeat_count", 1) > 1 for each in self._samplers)
        self._samples = length_of(self._inner.dataset) or len(loader)
        self._is_plain = True  # the planned batches are the script's own
        self._ahead: deque[Batch] = deque()  # all that is planned and not read yet
        self._next: deque[Batch] = deque()  # the end of that, which the loader has not asked for
        self._coming: Iterator[Batch] = iter(())
        self._reading: Peekable | None = None

    def use(self, loader: Any) -> None:
        """Read this loader from now on."""
        self._inner = getattr(loader, "base_dataloader", loader)  # Accelerate's wraps one
        self._samplers = [*parts_of(self._inner.batch_sampler)]
        self.loader, self._due = with_own_batches(loader, self.order.seeds)
        self.order.use(loader, self.loader)
        vars(self.loader)["rng_types"] = None
        self.workers: int = self._inner.num_workers
        self._times = WorkerTimes(self.workers, self._inner.worker_init_fn) if self.workers else None
        if self._times:
            vars(getattr(self.loader, "base_dataloader", self.loader))["worker_init_fn"] = self._times

    @property
    def batch_size(self) -> int:
        """That of one process. A sampler that does not tell it gets its mean."""
        outer = self._samplers[0]
        processes = getattr(outer, "num_processes", 1)
        if size := getattr(outer, "batch_size", None):
            return int(size // (processes if getattr(outer, "split_batches", False) else 1))
        return int(-(-self._samples // (len(outer) * processes)))

    @property
    def sample_s(self) -> float:
        """The least time for one sample, because the workers need it."""
        return self._times.sample_s if self._times else 0.0

    def state_dict(self) -> dict[str, Any]:
        return self.order.state_dict() | {"samples": self._samples}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.order.load_state_dict(state if state["samples"] == self._samples else state | {"epoch": -1})

    def enter(self, epoch: int, places: range, split: Split, participant: Participant) -> None:
        """Make sure that the order of these places is known."""
        if epoch != self.order.epoch or not self.order.has(places, split.options.shape.processes):
            self.close()
            split.leave_epoch()
            self.order.read(epoch, places, split, participant)

    def batches(self, places: range, processes: int) -> list[Batch] | None:
        """Return None if their order is not known yet."""
        return self.order.batches(places, processes) if self.order.has(places, processes) else None

    def examples(self, count: int) -> Batch:
        """They are spread, because a dataset may be sorted by class or length."""
        return [number * self._samples // count for number in range(count)]

    def expect(self, batches: list[Batch], later: Callable[[], Iterable[Batch]], is_plain: bool) -> bool:
        """Make these the next batches. If the loader has read others ahead, it begins again. Return whether it has."""
        unread = [*itertools.islice(self._coming, max(0, len(batches) - len(self._ahead)))]
        self._is_plain = is_plain
        if self._reading is not None and [*self._ahead, *unread][: len(batches)] == batches:
            self._next.extend(unread)
            self._ahead.extend(unread)
            return False
        self.close()
        if not is_plain:
            self.order.seeds.manual_seed(int(torch.randint(2**31, (), device=CPU)))
        self._ahead = deque(batches)
        self._next = deque(batches)
        self._coming = iter(later())
        self._due.due = self._feed()
        self._reading = Peekable(self.loader)
        return True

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
        batch = next(self._reading)
        require(self._is_plain or len(self._ahead) > len(self._next), "the loader", ..., *IGNORES_SAMPLER)
        self._ahead.popleft()
        return batch

    def peek(self) -> Any:
        assert self._reading is not None
        return self._reading.peek()

    def close(self) -> None:
        """End the loader's workers."""
        self._reading = None
        stop_reading(self.loader)


class StreamedData:
    """Any other loader. Each machine reads all its batches, and each counts as one sample that cannot be cut."""

    batch_size = 1
    repeats = 1
    has_groups = False
    order = None
    workers = 0
    sample_s = 0.0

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

    def enter(self, epoch: int, places: range, split: Split, participant: Participant) -> None:
        self._offset = epoch * (split.options.shape.length or 0)
        self._kept = 2 * split.round_steps * split.options.shape.accumulation

    def batches(self, places: range, processes: int) -> list[Batch] | None:
        return [[self._offset + place] for place in places]

    def examples(self, count: int) -> Batch:
        return [0]

    def expect(self, batches: list[Batch], later: Callable[[], Iterable[Batch]], is_plain: bool) -> bool:
        self._next = deque(batches)
        return False

    def read(self) -> Any:
        [number] = self._next.popleft()
        return self._stream.batch(number, number - self._kept)

    def peek(self) -> Any:
        """The stream keeps its last batches."""
        return self.read()

    def close(self) -> None:
        """The stream goes on into the next epoch."""
