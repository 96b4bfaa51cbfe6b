"""The rule that says whose values are NaN or absurdly large. It compares a worker with the others at the same step.

A worker is at fault if it has NaN and another has none, or if it has more infinities than another. It is also at fault
if its largest value is above 1, and a factor above both its usual size and the median of the others.
So the soundest worker always stays, even if all diverge.
"""

import math
from collections.abc import Collection, Iterable
from statistics import median_low
from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.algorithms.compression.pieces import pieces_on

HARMLESS = 1.0  # a value up to this is never too large, however small the others' are
MOST_OVERFLOWS = 10  # of one worker alone, in a row. A GradScaler has then lowered its scale about 1,000 times
MOST_HARD_STEPS = 5  # in a row with a huge but finite gradient, if the script clips


class Values(NamedTuple):
    name: str
    factor: int


WEIGHTS = Values("weights", 10)  # they are alike on all workers, however many steps each has taken
GRADIENT, UPDATE, BUFFERS, COPIES = (Values(name, 1000) for name in ("gradient", "update", "buffers", "copies"))


class Size(NamedTuple):
    has_nan: float = False
    infinities: float = 0
    largest: float = 0.0  # of the finite absolute values

    @property
    def flaws(self) -> float:
        return math.inf if self.has_nan else self.infinities


def size_of(tensors: Iterable[Tensor]) -> Size:
    """Finite values take one pass, and no memory."""
    real = (torch.view_as_real(x.resolve_conj()) if x.is_complex() else x for x in map(Tensor.detach, tensors))
    found = [x for x in real if x.is_floating_point() and x.itemsize > 1 and x.layout == torch.strided and x.numel()]
    if not found:
        return Size()
    ends = torch.stack([end.to(found[0].device) for x in found for end in x.aminmax()]).tolist()
    if any(map(math.isnan, ends)):
        return Size(has_nan=True)
    if (largest := max(map(abs, ends))) < math.inf:
        return Size(largest=largest)
    pieces = [x[piece] for x in map(torch.flatten, found) for piece in pieces_on(x.device, slice(0, len(x)))]
    largest = max(float(x.nan_to_num(0, 0, 0).abs_().max()) for x in pieces)
    return Size(False, sum(int(x.isinf().sum()) for x in pieces), largest)


def limit_of(values: Values, usual: float) -> float:
    return max(HARMLESS, values.factor * usual)


def median_of(sizes: Iterable[Size]) -> float:
    """Zeros do not count, such as those of a worker that has skipped its batches."""
    return median_low([each.largest for each in sizes if each.largest] or [0.0])


def fault_of(own: Size, others: Collection[Size], values: Values, usual: float) -> str | None:
    """Return what is wrong with a worker's values, if anything.

    >>> fault_of(Size(largest=4e6), [Size(largest=2.0), Size(has_nan=True)], WEIGHTS, usual=1.5)
    'a value of 4e+06 (the others: 2)'
    """
    if any(each.flaws < own.flaws for each in others):
        return "NaN" if own.has_nan else "infinity"
    median = median_of(each for each in others if each.flaws == own.flaws)
    if median and own.largest > limit_of(values, max(usual, median)):
        return f"a value of {own.largest:.3g} (the others: {median:.3g})"
    return None
