"""Streaming DiLoCo: send one fragment at a time while training continues. Douillard et al. 2025, arXiv:2501.18512.

The model is split into P fragments. theta_p is the last shared value of fragment p, which is updated every H steps:

    k = t_p (mod H):          start the all-reduce of the fragment
    k = t_p + tau (mod H):    theta_p <- the outer step from theta_p with that mean, as in DiLoCo
                              x_p <- a x_p + (1 - a) theta_p

Workers keep training in between. t_p = H (p + 1) / P, rounded down, as in torchft. According to secondary sources, the
paper merges with `a` and uses 4-bit outer gradients (`compression=int4`). Blocks of layers are assigned to fragments in
turn (the paper's strided pattern). A model with too few blocks is cut into equal slices. Training ends with a full
synchronization. With `by_speed`, the workers' speeds travel beside the last fragment, so nobody waits for them.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, ClassVar

import torch

from distsgd.algorithms.blocks import refuse_blocks
from distsgd.algorithms.diloco import nesterov_step
from distsgd.algorithms.fragments import COPYING, Copying, cut, part, scattered, with_part
from distsgd.algorithms.stepwise import LocalSteps, Stepwise
from distsgd.algorithms.worker import Handle, Symbols, Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class Fragment:
    places: list[list[int]]  # its [start, stop] ranges in x
    x: Vector  # theta_p
    m: Vector | None = None  # the outer momentum; None: 0
    mean: Handle[Vector] | None = None  # the pending all-reduce


@dataclass
class State:
    inner: Any  # the base method's state
    fragments: list[Fragment]
    k: int = 0


@dataclass
class StreamingDiLoCo(Stepwise):
    """The module's docstring gives the update rule.

    Args:
        period: H.
        fragments: P.
        overlap: tau; 0 waits for each mean.
        keep: a, the weight of the worker's own fragment when it is merged with theta_p.
        outer_lr, outer_momentum, nesterov: the settings of the outer step.
        base: the method that takes the inner steps.
    """

    period: int = 8
    fragments: int = 2
    overlap: int = 1
    keep: float = 0.5
    outer_lr: float = 0.7
    outer_momentum: float = 0.9
    nesterov: bool = True
    base: Stepwise = field(default_factory=LocalSteps)
    begins_alike = goes_on = True
    paper_symbols: ClassVar[Symbols] = {
        "H": "period",
        "mu": "outer_momentum",
        "P": "fragments",
        "tau": "overlap",
        "alpha": "keep",
    }
    steps_in_place = reuses_memory = True

    def __post_init__(self) -> None:
        if not 1 <= self.fragments <= self.period:
            raise ConfigError("algorithm.fragments", self.fragments, f"must be from 1 to period={self.period}")
        if not 0 <= self.overlap < self.period:
            raise ConfigError("algorithm.overlap", self.overlap, f"must be from 0 to below period={self.period}")
        if not 0 <= self.keep <= 1:
            raise ConfigError("algorithm.keep", self.keep, "must be a fraction, from 0 to 1")
        self.topology = self.base.topology  # type: ignore[misc]
        self.cycle = None if self.base.cycle is None else math.lcm(self.period, self.base.cycle)  # type: ignore[misc]
        self.sends = self.base.sends | {"early changes" if self.overlap else "changes"}  # type: ignore[misc]
        self.goes_on = self.base.goes_on and type(self).goes_on  # type: ignore[misc]
        refuse_blocks(self.base)

    @property
    def has_interval(self) -> bool:
        return type(self.base) is LocalSteps and not self.base.by_speed

    @property
    def busy_steps(self) -> int:
        return self.fragments * (self.overlap + 1)

    def check(self, workers: int) -> None:
        self.base.check(workers)

    def begin(self, worker: Worker, x: Vector) -> State:
        places = cut(worker.layers, self.fragments)
        return State(self.base.begin(worker, x), [Fragment(each, worker.stored(part(x, each))) for each in places])

    async def step(self, worker: Worker, s: State) -> None:
        await self.base.step(worker, s.inner)
        s.k += 1
        pace = self.base.pace(s.inner) if isinstance(self.base, LocalSteps) else None
        if pace and s.k % self.period == 0:
            pace.send(worker)
        for p, fragment in enumerate(s.fragments):
            since = (s.k - self.period * (p + 1) // self.fragments) % self.period
            if since == 0:
                self.send(worker, s, p)
            if since == self.overlap and fragment.mean is not None:
                await self._take(worker, s, fragment, self.keep if self.overlap else 0.0)
        if pace and s.k % self.period == self.overlap:
            await pace.receive(worker)

    def send(self, worker: Worker, s: State, p: int) -> None:
        fragment = s.fragments[p]
        x = part(self.base.mass(s.inner), fragment.places)
        fragment.mean = worker.average(x, worker.everyone, since=fragment.x, of=f"fragment {p}")

    async def take(self, s: State, fragment: Fragment, keep: float, worker: Worker | Copying = COPYING) -> None:
        assert fragment.mean is not None
        mean, fragment.mean, x = await fragment.mean, None, self.base.mass(s.inner)
        fragment.x, fragment.m = worker.update(self._outer, fragment.x, fragment.m, mean)
        merged = fragment.x
        if keep:  # the result takes the place of the mean
            merged = worker.update(partial(_merge, keep), mean, scattered(x, fragment.places), fragment.x)
        self.base.move(s.inner, with_part(worker.kept(x, over=x), fragment.places, merged))

    def _outer(self, x: Vector, m: Vector | None, mean: Vector) -> tuple[Vector, Vector]:
        return nesterov_step(x, x - mean, m, self.outer_lr, self.outer_momentum, self.nesterov)

    def _take(self, worker: Worker, s: State, fragment: Fragment, keep: float) -> Awaitable[None]:
        """A subclass's `take` may not know the last argument, which only saves memory."""
        return self.take(s, fragment, keep, worker) if worker.reuses_memory else self.take(s, fragment, keep)

    async def settle(self, worker: Worker, s: State) -> bool:
        steps, s.k = s.k, 0
        changed = await self.base.settle(worker, s.inner)
        for p, fragment in enumerate(s.fragments if steps else ()):
            since = (steps - self.period * (p + 1) // self.fragments) % self.period
            if since == 0 and (fragment.mean is not None or self.overlap == 0):  # it was sent in the last step
                if fragment.mean is None:
                    continue
            else:
                if fragment.mean is not None:
                    await self._take(worker, s, fragment, self.keep)
                self.send(worker, s, p)
            await self._take(worker, s, fragment, 0.0)
            changed = True
        return changed

    def iterate(self, s: State) -> Vector:
        return self.base.iterate(s.inner)

    def mass(self, s: State) -> Vector:
        return self.base.mass(s.inner)

    def replace(self, s: State, x: Vector) -> None:
        self.base.replace(s.inner, x)

    def move(self, s: State, x: Vector) -> None:
        self.base.move(s.inner, x)
        for fragment in s.fragments:
            fragment.x = part(x, fragment.places)


def _merge(keep: float, _: Vector, own: Vector, theta: Vector) -> Vector:
    return torch.lerp(theta, own.to(theta), keep)
