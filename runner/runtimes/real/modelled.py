"""Makes real processes follow the `cost` and `cluster.compute` settings, as virtual workers do.

A process sleeps for the rest of a gradient's modelled time, and pads each message to its modelled size. Under DDP, each
parameter's gradient is held back until the modelled backward pass would have reached it.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel

from distsgd.core.clock import TrainingClock
from distsgd.runner.cluster.cost import Cost
from distsgd.runner.problems.problem import Problem

SLACK_S = 1e-3  # a sleeping process may wake up this much too late


@dataclass
class Modelled:
    """Adds the modelled time and bytes to one process."""

    cost: Cost
    seconds_of: Callable[[int], float]  # draw -> the duration of a gradient
    vector_bytes: int  # the modelled size of an iterate in a message
    own_bytes: int  # its real size, which must not be larger
    problem: Problem
    pauses: Sequence[tuple[float, float]]  # (from, until) in training seconds, sorted
    clock: TrainingClock

    def __post_init__(self) -> None:
        self.late_s = 0.0  # the total time by which gradients exceeded their modelled duration
        self.padding_ratio = self.vector_bytes / self.own_bytes - 1  # bytes of padding per real byte
        self.buckets = self.cost.buckets(self.vector_bytes - self.problem.nbytes)
        self._zeros = torch.zeros(0)
        self._begun_s = self._seconds = 0.0
        self._averaging: tuple[DistributedDataParallel, dist.ProcessGroup | None] | None = None
        self._due: list[tuple[float, float]] = []  # buckets whose reduction has not begun
        self._under_way: list[dist.Work] = []
        done, whole = 0, self.problem.dimension
        for parameter in reversed(self.problem.parameters):  # in the order of the backward pass
            done += parameter.numel()
            share = 1 - self.cost.backward_share * (1 - done / whole) if self.cost.overlap_backward else 1.0
            parameter.register_hook(partial(self._hold_gradient, share))

    def padding(self, nbytes: int) -> list[Tensor]:
        """Return the padding for a message of `nbytes`: either nothing or one shared tensor of zeros."""
        return [self._zeros_of(self.padding_ratio * nbytes)] if self.padding_ratio > 0 and nbytes else []

    def _zeros_of(self, nbytes: float) -> Tensor:
        numbers = max(1, round(nbytes / self._zeros.element_size()))
        if len(self._zeros) < numbers:
            self._zeros = torch.zeros(numbers)
        return self._zeros[:numbers]

    def begin(
        self,
        draw: int,
        begun_s: float,
        reducer: DistributedDataParallel | None,
        group: dist.ProcessGroup | None,
        share: float = 1.0,
    ) -> None:
        """Start timing a gradient on a `share` of a batch. Its padding is all-reduced over the `group`, if any."""
        self._begun_s, self._seconds = begun_s, share * self.seconds_of(draw)
        self._averaging = None if reducer is None else (reducer, group)
        self._due = list(self.buckets) if group is not None and self.padding_ratio > 0 else []

    def end(self) -> float:
        """Sleep until the gradient's time is over. Return how long the worker was paused during it."""
        if self._averaging is None:
            self._reach(1.0)
        return self._end_s(1.0) - self._begun_s - self._seconds

    def reduced(self) -> None:
        """Wait for the all-reduces of the padding."""
        for work in self._under_way:
            work.wait()
        self._under_way.clear()

    def _hold_gradient(self, share: float, _: Tensor) -> None:
        if self._averaging is not None and self._averaging[0].require_backward_grad_sync:
            self._reach(share)

    def _reach(self, share: float) -> None:
        """Sleep until this fraction of the gradient is done, and start the buckets that become ready on the way."""
        while self._due and self._due[0][1] <= share:
            nbytes, ready = self._due.pop(0)
            self._sleep_until(self._end_s(ready))
            assert self._averaging is not None
            work = dist.all_reduce(self._zeros_of(nbytes), group=self._averaging[1], async_op=True)
            self._under_way += [] if work is None else [work]
        self._sleep_until(self._end_s(share))
        if share == 1.0:
            self.late_s += max(0.0, self.clock.now() - self._end_s(share) - SLACK_S)

    def _end_s(self, share: float) -> float:
        """Return the training time at which this fraction of the gradient is done."""
        end_s = self._begun_s + share * self._seconds
        for since_s, until_s in self.pauses:
            if self._begun_s < until_s and since_s < end_s:
                end_s += until_s - max(since_s, self._begun_s)
        return end_s

    def sit_out_pause(self) -> float:
        """Sleep until the current pause ends, if there is one. Return the seconds of training that passed."""
        now = self.clock.now()
        until_s = next((until_s for since_s, until_s in self.pauses if since_s <= now < until_s), now)
        self._sleep_until(until_s)
        return until_s - now

    def _sleep_until(self, time_s: float) -> None:
        if (left_s := time_s - self.clock.now()) > 0:
            time.sleep(left_s * self.clock.slower)
