"""Streaming DiLoCo: DiLoCo a part at a time, sent while training goes on. Douillard et al. 2025, arXiv:2501.18512.

The network is cut into P fragments. Fragment p has theta_p, as all workers had it last, and is due every H steps, at

    k = t_p (mod H):          its mean over the workers begins to be taken
    k = t_p + tau (mod H):    theta_p <- the outer step from theta_p with that mean, as in DiLoCo
                              x_p <- a x_p + (1 - a) theta_p

Between the two a worker trains on. t_p = H (p + 1) / P, rounded down, as in torchft; the merging by `a` is the paper's,
after secondary notes, as are outer gradients of 4 bits (`compression=int4`). Blocks of layers go round the fragments in
turn, the paper's strided pattern; of a network with fewer blocks each fragment is a stretch. At the end all meet.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any, ClassVar

import torch

from distsgd.algorithms.blocks import refuse_blocks
from distsgd.algorithms.diloco import nesterov_step
from distsgd.algorithms.fragments import cut, part
from distsgd.algorithms.stepwise import LocalSteps, Stepwise
from distsgd.algorithms.worker import Handle, Symbols, Vector, Worker


@dataclass
class Fragment:
    places: list[list[int]]  # of its parts in x: from, to
    x: Vector  # theta_p
    m: Vector | None = None  # the outer momentum; None: 0
    mean: Handle[Vector] | None = None  # under way


@dataclass
class State:
    inner: Any  # of the base method
    fragments: list[Fragment]
    k: int = 0


@dataclass
class StreamingDiLoCo(Stepwise):
    """See the module.

    Args:
        period: H.
        fragments: P.
        overlap: tau; 0 waits for each mean.
        keep: a, how much of a worker's own fragment is left when theta_p comes.
        outer_lr, outer_momentum, nesterov: of the outer step.
        base: who takes the inner steps.
    """

    period: int = 8
    fragments: int = 2
    overlap: int = 1
    keep: float = 0.5
    outer_lr: float = 0.7
    outer_momentum: float = 0.9
    nesterov: bool = True
    base: Stepwise = field(default_factory=LocalSteps)
    begins_alike = True
    paper_symbols: ClassVar[Symbols] = {
        "H": "period",
        "mu": "outer_momentum",
        "P": "fragments",
        "tau": "overlap",
        "alpha": "keep",
    }

    def __post_init__(self) -> None:
        if not 1 <= self.fragments <= self.period:
            raise ValueError(f"algorithm.fragments={self.fragments}: must be from 1 to period={self.period}")
        if not 0 <= self.overlap < self.period:
            raise ValueError(f"algorithm.overlap={self.overlap}: must be from 0 to below period={self.period}")
        if not 0 <= self.keep <= 1:
            raise ValueError(f"algorithm.keep={self.keep}: must be a share, from 0 to 1")
        if getattr(self.base, "by_speed", False):
            raise ValueError("algorithm.base.by_speed=true: here no block ends at which all workers meet; leave it out")
        self.topology = self.base.topology  # type: ignore[misc]
        self.cycle = None if self.base.cycle is None else math.lcm(self.period, self.base.cycle)  # type: ignore[misc]
        self.sends = self.base.sends | {"early changes" if self.overlap else "changes"}  # type: ignore[misc]
        refuse_blocks(self.base)

    @property
    def has_interval(self) -> bool:
        return type(self.base) is LocalSteps

    @property
    def busy_steps(self) -> int:
        return self.fragments * (self.overlap + 1)

    def check(self, workers: int) -> None:
        self.base.check(workers)

    def begin(self, worker: Worker, x: Vector) -> State:
        places = cut(worker.layers, self.fragments)
        return State(self.base.begin(worker, x), [Fragment(each, part(x, each)) for each in places])

    async def step(self, worker: Worker, s: State) -> None:
        await self.base.step(worker, s.inner)
        s.k += 1
        for p, fragment in enumerate(s.fragments):
            since = (s.k - self.period * (p + 1) // self.fragments) % self.period
            if since == 0:
                self.send(worker, s, p)
            if since == self.overlap and fragment.mean is not None:
                await self.take(s, fragment, self.keep if self.overlap else 0.0)

    def send(self, worker: Worker, s: State, p: int) -> None:
        fragment = s.fragments[p]
        x = part(self.base.mass(s.inner), fragment.places)
        fragment.mean = worker.all_reduce(x, worker.everyone, since=fragment.x, of=f"fragment {p}")

    async def take(self, s: State, fragment: Fragment, keep: float) -> None:
        assert fragment.mean is not None
        delta, fragment.mean = fragment.x - await fragment.mean, None
        momentum = self.outer_momentum, self.nesterov
        fragment.x, fragment.m = nesterov_step(fragment.x, delta, fragment.m, self.outer_lr, *momentum)
        x, begin = torch.clone(self.base.mass(s.inner)), 0
        merged = torch.lerp(fragment.x, part(x, fragment.places), keep) if keep else fragment.x
        for first, last in fragment.places:
            x[first:last] = merged[begin : begin + last - first]
            begin += last - first
        self.base.move(s.inner, x)

    async def settle(self, worker: Worker, s: State) -> bool:
        steps, s.k = s.k, 0
        changed = await self.base.settle(worker, s.inner)
        for p, fragment in enumerate(s.fragments if steps else ()):
            since = (steps - self.period * (p + 1) // self.fragments) % self.period
            if since == 0 and (fragment.mean is not None or self.overlap == 0):  # nobody has moved on from it
                if fragment.mean is None:
                    continue
            else:
                if fragment.mean is not None:
                    await self.take(s, fragment, self.keep)
                self.send(worker, s, p)
            await self.take(s, fragment, 0.0)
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
