"""Turns a deal into the passes of one process."""

import itertools
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from distsgd.split_batch.options import StepOptions
from distsgd.split_batch.quotas import Batch, Part


class Work(NamedTuple):
    """What one process computes of some batches. All processes of a machine have equally many passes."""

    parts: list[list[Part]]  # of each pass. One without any only keeps the processes in step
    batches: list[Batch]  # to load for each pass
    sizes: list[int]  # of the whole batches
    fraction: float  # of the script's gradient, on this machine
    probe: Batch = []  # noqa: RUF012 - the samples of its first pass, if all machines compute those in a checking step

    @classmethod
    def of(
        cls, by_process: list[list[Part]], process: int, batches: Sequence[Batch], owed: int, options: StepOptions
    ) -> "Work":
        """The machine's parts come from the step's `batches`, and from so many `owed` ones after them."""
        sizes = [*map(len, batches), *[options.shape.batch_size] * owed]
        rows = _rows(by_process) if options.is_free and any(by_process) else [by_process]
        passes = [row[process] for row in rows]
        loaded = []
        for row in rows:
            samples = [[sample for part in parts for sample in part.samples] for parts in row]
            filler = itertools.islice(itertools.cycle(batches[0]), max(map(len, samples)) or options.own.batch_size)
            loaded.append(samples[process] or [*filler])
        fraction = sum(len(part.samples) / sizes[part.batch] for each in by_process for part in each) / len(batches)
        return cls(passes, loaded, sizes, fraction)

    def with_probe_of(self, first: list[list[Part]], process: int, options: StepOptions) -> "Work":
        """Let a machine without samples repeat the first pass of the first machine, which has these parts."""
        row = _rows(first)[0] if options.is_free and any(first) else first
        samples = [sample for part in row[process % len(row)] or row[0] for sample in part.samples]
        if self.fraction:
            return self._replace(probe=self.batches[0]) if self.batches[0] == samples else self
        fits = 0 < len(samples) <= options.own.batch_size
        return self._replace(batches=[samples], probe=samples) if fits else self

    def counts(self, tokens: Sequence[Sequence[float]] = ()) -> list[dict[int, float]]:
        """Return what each pass has of each batch: its samples, or the sum of their `tokens`."""
        found: list[dict[int, float]] = []
        for number, parts in enumerate(self.parts):
            own = iter(tokens[number]) if tokens else itertools.repeat(1)
            found.append(dict.fromkeys((part.batch for part in parts), 0))
            for part in parts:
                found[-1][part.batch] += sum(itertools.islice(own, len(part.samples)))
        return found


def _rows(by_process: list[list[Part]]) -> list[list[list[Part]]]:
    """Return each pass's part for each process, or none. The parts of one pass have the same size."""
    queues = [deque(each) for each in by_process]
    rows = []
    while any(queues):
        size = max(len(each[0].samples) for each in queues if each)
        rows.append([[each.popleft()] if each and len(each[0].samples) == size else [] for each in queues])
    return rows
