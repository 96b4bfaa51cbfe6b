"""Notices when the provisional steps of `step_ahead` overshoot. Nothing here communicates.

A machine's gradient differs from the mean by the noise of its samples, which is new in each step. If its provisional
step overshoots, its next gradient differs in the opposite direction. The constants come from the tuning set of
scripts/worth in commit 9d4f8c29.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean

import torch

from distsgd.algorithms.compression.encoding import in_blocks
from distsgd.algorithms.compression.number_types import as_real
from distsgd.algorithms.compression.pieces import Readable, cut

SKETCH = 61  # numbers. It is a prime, so each is a sum over all columns of a layer
PARTS = 8  # of a long gradient that are read, each with so many values:
PART = 1 << 15
HARMLESS = 0.15  # the negative correlation of two steps' differences
LIMIT = 2.0  # of the sum of what exceeds that
VARIANCES = 45.0  # the limit is at least so many of the correlations' variances. Few directions make those large
RECENT = 100  # steps, over which the variance is averaged


def sketch_of(gradient: Readable) -> list[float]:
    """Return a few sums of its values."""
    pieces = cut(slice(0, len(gradient)), PART)
    values = torch.cat([gradient[each] for each in pieces[:: math.ceil(len(pieces) / PARTS)]])
    return in_blocks(as_real(values[None])[0].float(), SKETCH).view(-1, SKETCH).sum(0).tolist()


@dataclass
class Swings:
    """What the sketches of the last steps have shown."""

    excess: float = 0.0
    ranks: list[int] = field(default_factory=list)  # of the last step
    differences: list[float] = field(default_factory=list)  # of their sketches from the mean
    were_too_large: bool = False
    correlation: float = 0.0  # the last one
    variance: float = 0.0
    count: int = 0  # of correlations

    def note(self, sketches: Mapping[int, Sequence[float]]) -> None:
        """Note a step. A machine without a gradient has a sketch of zeros."""
        sketches = {rank: each for rank, each in sketches.items() if any(each)}
        mean = [*map(fmean, zip(*sketches.values(), strict=True))]
        differences = [own - common for each in sketches.values() for own, common in zip(each, mean, strict=True)]
        lengths = math.hypot(*differences) * math.hypot(*self.differences)
        if [*sketches] == self.ranks and 0 < lengths < math.inf:
            self._judge(math.fsum(a * b for a, b in zip(differences, self.differences, strict=True)) / lengths)
        self.ranks = [*sketches]
        self.differences = differences

    def _judge(self, correlation: float) -> None:
        """The variance comes from the changes between steps, so a steady swing does not raise it."""
        self.count += 1
        self.variance += ((correlation - self.correlation) ** 2 / 2 - self.variance) / min(self.count, RECENT)
        self.correlation = correlation
        self.excess = max(0.0, self.excess - correlation - HARMLESS)
        self.were_too_large |= self.excess > max(LIMIT, VARIANCES * self.variance)
