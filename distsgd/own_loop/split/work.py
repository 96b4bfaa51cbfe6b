"""Turns a deal into the passes of one process."""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

from distsgd.core.quotas import Batch, Part
from distsgd.own_loop.split.terms import Terms


class Work(NamedTuple):
    """What one process computes of some batches. All processes of a machine have equally many passes."""

    parts: list[list[Part]]  # of each pass. One without any only keeps the processes in step
    batches: list[Batch]  # to load for each pass
    sizes: list[int]  # of the whole batches
    fraction: float  # of the script's gradient, on this machine

    @classmethod
    def of(
        cls, by_process: list[list[Part]], process: int, batches: Sequence[Batch], owed: int, terms: Terms
    ) -> "Work":
        """The machine's parts come from the step's `batches`, and from so many `owed` ones after them."""
        sizes = [*map(len, batches), *[terms.shape.batch_size] * owed]
        own = by_process[process]
        count = max(1, *map(len, by_process))
        passes = [own[place : place + 1] for place in range(count)] if terms.is_free else [own]
        longest = max((len(part.samples) for each in by_process for part in each), default=terms.own.batch_size)
        loaded = [[sample for part in each for sample in part.samples] or batches[0][:longest] for each in passes]
        fraction = sum(len(part.samples) / sizes[part.batch] for each in by_process for part in each) / len(batches)
        return cls(passes, loaded, sizes, fraction)

    def counts(self, tokens: Sequence[Sequence[int]] = ()) -> list[dict[int, int]]:
        """Return what each pass has of each batch: its samples, or the sum of their `tokens`."""
        found: list[dict[int, int]] = []
        for number, parts in enumerate(self.parts):
            own = iter(tokens[number]) if tokens else itertools.repeat(1)
            found.append(dict.fromkeys((part.batch for part in parts), 0))
            for part in parts:
                found[-1][part.batch] += sum(itertools.islice(own, len(part.samples)))
        return found
