"""Local steps on a split batch: the workers split each step's samples, and aim at the result of one machine.

    H local steps ;  Delta_j: worker j's change ;  f_j: its mean quota in the steps in which it had samples
    G = sum_j sqrt(f_j) ;  Delta = sum_j sqrt(f_j) Delta_j / G
    m <- m + (G - a) Delta                                       a = max(AT_ONCE, 1 / G)
    theta <- theta + a Delta + r m [m Delta >= 0]                entry by entry;  r = H / (H + LAG)
    m <- (1 - r) m

Adam and clipping divide a gradient by its size, which is mostly noise. With the fraction f of the samples, that noise
is 1 / sqrt(f) times as large. So one machine would have moved by G Delta. If the workers take whole steps in turns,
each f_j is 1, and that is the sum of their changes. Taking it at once would overshoot wherever each worker has already
reached the minimum. So a part waits in m, and only reaches the weights that keep their direction. In G, a worker with
fewer steps than the busiest one counts less, in proportion. The constants come from the tuning set of scripts/worth
in commit 9d4f8c29.

With overlap, the mean arrives some steps later. Each worker then replaces its Delta_j by the change of theta, and keeps
what it has learned since. A lone worker's model is never changed.

The rule is our own. Its square root follows the scaling of Adam by Malladi et al., NeurIPS 2022, arXiv:2205.10287.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch

from distsgd.algorithms.round_work import Totals, Work
from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Handle, Symbols, Vector, Worker
from distsgd.errors import require

AT_ONCE = 0.7  # the least part of Delta that does not wait
LAG = 32  # steps, for which a change waits in m on average


@dataclass
class Sent:
    """A round whose means are under way."""

    change: Vector  # this worker's, times its weight
    weight: float
    mean: Handle[Vector]
    table: Handle[Vector]


@dataclass
class State:
    """A worker's state. `theta` and `m` are the same on all workers."""

    theta: Vector
    m: Vector
    x: Vector
    work: Work
    sent: Sent | None = None
    k: int = 0


@dataclass
class SplitLocalSGD(Stepwise):
    """Local SGD for workers that split one machine's batch. The module's docstring gives the update rule.

    Args:
        period: H, local steps in a round.
        overlap: the steps that a worker takes while the mean is under way; 0 waits for it.
    """

    period: int = 8
    overlap: int = 0

    paper_symbols: ClassVar[Symbols] = {"H": "period"}
    begins_alike = True
    goes_on = True
    has_interval = True
    steps_in_place = True
    reuses_memory = True

    def __post_init__(self) -> None:
        require(self.period >= 1, "algorithm.period", self.period, "must be 1 step or more")
        problem = f"must be from 0 to below period={self.period}"
        require(0 <= self.overlap < self.period, "algorithm.overlap", self.overlap, problem, "change one of the two")
        self.sends = frozenset({"early changes" if self.overlap else "changes"})  # type: ignore[misc]
        self.cycle = self.period  # type: ignore[misc]

    @property
    def busy_steps(self) -> int:
        return self.overlap + 1

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(worker.stored(x), worker.update(lambda _, x: torch.zeros_like(x), None, x), x, Work())

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x)
        s.x = worker.descend(s.x, g)
        s.work.count(worker.quota)
        s.k += 1
        if s.k % self.period == 0 and self.overlap:
            self._send(worker, s)
        elif s.k % self.period == 0:
            await self._meet(worker, s)
        elif s.k % self.period == self.overlap:
            await self._receive(worker, s)

    async def settle(self, worker: Worker, s: State) -> bool:
        is_open = bool(s.sent or s.work.steps)
        await self._receive(worker, s)
        if s.work.steps:
            await self._meet(worker, s)
        s.k = 0
        return is_open

    def last_round(self, s: State) -> Vector:
        """Return the model of the last round, which all workers have."""
        return s.theta

    def move(self, s: State, x: Vector) -> None:
        s.theta = x
        s.x = x.clone()

    async def _meet(self, worker: Worker, s: State) -> None:
        """End a round at once, in the model's own memory if that loses nothing."""
        if self.overlap or (isinstance(s.x, torch.Tensor) and s.x.itemsize <= 2):
            self._send(worker, s)
            await self._receive(worker, s)
            return
        mean = await worker.average(_stretched(worker, s.x, s.theta, s.work.weight), worker.everyone, since=s.theta)
        totals = Totals.of(await s.work.tell(worker, s.x))
        s.work = Work()
        mean = _stretched(worker, mean, s.theta, totals.scale)

        def merged(mean: Vector, m: Vector, theta: Vector) -> tuple[Vector, Vector]:
            return (mean, torch.zeros_like(m)) if totals.is_alone else self._outer(theta, m, mean - theta, totals.gain)

        s.x, s.m = worker.update(merged, mean, s.m, s.theta)
        s.theta = worker.stored(s.x, over=s.theta)

    def _send(self, worker: Worker, s: State) -> None:
        weight = s.work.weight
        change = worker.update(lambda x, theta: (_wide(x) - theta.to(x)) * weight, worker.kept(s.x), s.theta)
        mean = worker.all_reduce(change, worker.everyone, since=0.0)
        s.sent = Sent(change, weight, mean, s.work.tell(worker, s.x))
        s.work = Work()

    async def _receive(self, worker: Worker, s: State) -> None:
        if s.sent is None:
            return
        totals = Totals.of(await s.sent.table)
        unweighted = 1 / (s.sent.weight or 1)
        if totals.is_alone:  # its own change has no error of compression
            s.theta = worker.update(lambda theta, own: theta + own * unweighted, s.theta, s.sent.change)
            s.m = worker.update(torch.zeros_like, s.m)
        else:
            s.x = worker.update(lambda x, own: (x - own * unweighted).to(x), s.x, s.sent.change)
        pending = s.sent.mean
        s.sent = None  # this makes room for the mean
        mean = await pending

        def merged(x: Vector, theta: Vector, m: Vector, mean: Vector) -> tuple[Vector, Vector, Vector]:
            new, m = self._outer(theta, m, mean * totals.scale, totals.gain)
            return (new.to(x) + (x - theta.to(x)) if s.work.steps else new.to(x).clone()), new, m

        if not totals.is_alone:
            s.x, s.theta, s.m = worker.update(merged, s.x, s.theta, s.m, mean)

    def _outer(self, theta: Vector, m: Vector, delta: Vector, gain: float) -> tuple[Vector, Vector]:
        """Return the new theta and m."""
        r = self.period / (self.period + LAG)
        a = max(AT_ONCE, 1 / gain)
        m = m + delta * (gain - a)
        keeps_direction = (m * delta.conj()).real >= 0
        return theta + delta * a + m * keeps_direction * r, m * (1 - r)


def _stretched(worker: Worker, x: Vector, theta: Vector, factor: float) -> Vector:
    """Return theta + factor (x - theta), and give up x."""
    return x if factor == 1 else worker.update(lambda x, theta: theta + (x - theta) * factor, x, theta)


def _wide(x: Vector) -> Vector:
    """Return x with at least 32 bits."""
    return x.float() if isinstance(x, torch.Tensor) and x.itemsize <= 2 else x
