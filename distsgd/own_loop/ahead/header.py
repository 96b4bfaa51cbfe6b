"""The few numbers that travel with each worker's gradient. With them, all workers take the same late step."""

from collections.abc import Mapping, Sequence
from functools import reduce
from operator import or_
from typing import NamedTuple

from distsgd.algorithms.worker import LateStep, Vector

BITS = 48  # that one float64 carries


class Header(NamedTuple):
    """One worker's. Each list has the same length on all workers."""

    weight: float  # of its gradient in the mean
    longest: float  # the norm to which its script clips
    rates: list[float]
    used: list[float]  # a bit for each parameter that has a gradient
    notes: list[float]  # of a split batch

    @property
    def row(self) -> list[float]:
        return [self.weight, self.longest, *self.rates, *self.used, *self.notes]

    def with_row(self, row: Sequence[float]) -> "Header":
        """Return the header of which this is the `row`."""
        weight, longest, *rest = row
        notes_at = len(self.rates) + len(self.used)
        return Header(weight, longest, rest[: len(self.rates)], rest[len(self.rates) : notes_at], rest[notes_at:])


def as_bits(flags: Sequence[bool]) -> list[float]:
    words = (flags[first : first + BITS] for first in range(0, len(flags), BITS))
    return [float(sum(flag << place for place, flag in enumerate(each))) for each in words]


def late_step(mean: Vector, headers: Mapping[int, Header], step: int, parameters: int) -> LateStep:
    """Turn the plain mean of the weighted gradients into a step. It takes the rates of the first worker."""
    first = headers[min(headers)]
    total = sum(each.weight for each in headers.values())
    if total and total != len(headers):
        mean.mul_(len(headers) / total)
    words = [reduce(or_, map(int, column)) for column in zip(*(each.used for each in headers.values()), strict=True)]
    terms = {
        "step": step,
        "longest": min(each.longest for each in headers.values()),
        "unused": [place for place in range(parameters) if not words[place // BITS] >> place % BITS & 1],
        "notes": {rank: each.notes for rank, each in headers.items()},
    }
    return LateStep(mean if total else None, first.rates, terms)
