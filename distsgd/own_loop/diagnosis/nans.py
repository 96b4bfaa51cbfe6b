"""Reports on which rank and in which step the weights became NaN or infinite. A method spreads that to all workers.

It sums the weights in each backward pass, and before the method sends them. For a large model on a CPU, that would slow
down every step. There, a backward pass sums them only if its gradient is not finite.
"""

import cmath
import warnings
from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.core.faults import Faults
from distsgd.own_loop.script.flat_model import FlatModel, local

LAG = 64  # a GPU's sums are read so many at a time, because the host has to wait for them
LARGE = 1 << 20  # parameters
REMEDY = "to drop a batch whose loss or gradient is not finite, call optimizer.skip() instead of step()"


class Cause(IntEnum):
    GRADIENT = 0  # this process's own
    OWN_STEP = 1
    OTHERS = 2  # they may have sent it


class Onset(NamedTuple):
    step: int
    cause: Cause
    rank: int


def sum_of(x: Tensor) -> Tensor:
    return x.sum(dtype=torch.float32) if x.dtype == torch.float16 else x.sum()


class Nans:
    """Call `look` with the step that has made the current weights, and `look_at_gradient` before any averaging."""

    def __init__(self, flat: FlatModel, rank: int) -> None:
        self.flat, self.rank = flat, rank
        self.onset: Onset | None = None
        self._sums: list[tuple[int, Cause, Tensor]] = []
        self.descents = 0  # the optimizer's count when the weights were last summed before sending
        self.gradient_sum: Tensor | None = None  # the latest
        self._bad_gradient = -1
        self._has_told = False
        self.faults: Faults | None = None  # set if a worker with NaN is left out, so that only `report` has to warn

    def look(self, step: int, cause: Cause, sign: Tensor | None = None) -> None:
        """`sign` is a smaller tensor that comes from the weights. If it is finite, a large model counts as finite."""
        home = self.flat.home
        may_trust = home.is_cpu and len(home) > LARGE and self.onset is None and step > 0
        if sign is None or not may_trust or not cmath.isfinite(sum_of(sign).item()):
            self._add(step, cause, home)

    def look_at_gradient(self, step: int, gradient: Tensor) -> None:
        self.gradient_sum = self._add(step, Cause.GRADIENT, local(gradient))

    def _add(self, step: int, cause: Cause, x: Tensor) -> Tensor:
        total = sum_of(x)
        self._sums.append((step, cause, total))
        if x.is_cpu or len(self._sums) >= LAG:
            self.read()
        return total

    def read(self) -> None:
        sums, self._sums = self._sums, []
        totals = [total.to(sums[0][2].device) for *_, total in sums]
        values = torch.stack(totals).tolist() if sums[1:] else [each.item() for each in totals]  # a GPU waits only once
        for (step, cause, _), value in zip(sums, values, strict=True):
            is_finite = cmath.isfinite(value)
            if cause == Cause.GRADIENT:
                self._bad_gradient = self._bad_gradient if is_finite else step
            elif is_finite:
                self.onset, self._has_told = None, False  # the script may have gone back to a checkpoint
            elif self.onset is None:
                self.onset = Onset(step, Cause.GRADIENT if step == self._bad_gradient else cause, self.rank)
                if self.onset.cause != Cause.OTHERS and self.faults is None:
                    self._tell([self.onset])

    def report(self, onsets: Sequence[Onset | None]) -> None:
        """Name the first of all ranks' onsets, unless this rank has already told of its own."""
        if self.faults is not None and self.faults.is_spoiled:
            return
        if found := sorted({each for each in onsets if each is not None}):
            self._tell([each for each in found if each[:2] == found[0][:2]])

    def _tell(self, first: Sequence[Onset]) -> None:
        step, cause, _ = first[0]
        if step and not self._has_told:  # weights that are infinite from the start are meant to be
            self._has_told = True
            ranks = ", ".join(str(each.rank) for each in first)
            what = "gradient" if cause == Cause.GRADIENT else "weights"
            text = f"rank {ranks} got NaN or infinity in its {what} in step {step}, and the method passes that on"
            if cause == Cause.OTHERS:
                text = f"NaN or infinity came with the averaging of step {step}; the rank that sent it may have said so"
            warnings.warn(f"{text}. Go back to a checkpoint; {REMEDY}", stacklevel=2)
