"""DiLoCo that does not wait for its outer gradients. Kale, Douillard, Donchev 2025, arXiv:2502.12996.

    H inner steps, from theta_j to x_j ;  Delta_j = theta_j - x_j           start the all-reduce of the mean Delta
    theta_j <- DiLoCo's outer step from theta_j, along
        the previous Delta                                                  delayed
        the previous Delta + (Delta_j - the previous Delta_j) / n           eager: the worker's own part is fresh

The all-reduce overlaps with the next H steps. In the first round, previous values are 0. The paper does not say how
training ends. Here the last mean is applied without momentum, and then all workers average their parameters.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar, cast

import torch

from distsgd.algorithms.blocks import Blocks, BlockState, refuse_blocks
from distsgd.algorithms.diloco import nesterov_step
from distsgd.algorithms.worker import Handle, Symbols, Vector, Worker


@dataclass
class State(BlockState):
    m: Vector | None = None  # None: 0
    delta: Vector | None = None  # this worker's last outer gradient; None: 0
    mean: Handle[Vector] | None = None  # the pending all-reduce of `delta`


@dataclass
class EagerDiLoCo(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: H, inner steps in a round.
        momentum: keep or reset the inner optimizer's state after a round.
        base: the method that takes the inner steps.
        outer_lr: the outer step's learning rate.
        outer_momentum: the outer step's momentum.
        nesterov: use Nesterov momentum in the outer step.
        eager: use the worker's current outer gradient for its own part of the mean.
    """

    outer_lr: float = 0.4
    outer_momentum: float = 0.5
    nesterov: bool = True
    eager: bool = True

    sends = frozenset({"early changes"})
    round_steps = None  # each worker adds its own change early
    paper_symbols: ClassVar[Symbols] = {"H": "period", "mu": "outer_momentum"}
    short_run_momentum = "outer_momentum", 0.5
    steps_in_place = reuses_memory = counts_workers = True

    def __post_init__(self) -> None:
        super().__post_init__()
        refuse_blocks(self.base)

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(self.stored_start(worker, x), self.begin_base(worker, x))

    async def meet(self, worker: Worker, s: State) -> Vector:
        before, under_way = s.delta, s.mean
        s.delta = worker.update(lambda _, x, own: x - own, None, s.x, self.base.mass(s.inner))
        s.mean = worker.average(worker.kept(s.delta), worker.everyone, since=0.0)

        def outer_step(x: Vector, m: Any, mean: Any, delta: Vector, before: Any) -> tuple[Vector, Vector]:
            step = torch.zeros_like(delta) if mean is None else mean
            if self.eager:
                step = torch.add(step, delta if before is None else delta - before, alpha=1 / worker.size)
            return nesterov_step(x, step, m, self.outer_lr, self.outer_momentum, self.nesterov)

        x, s.m = worker.update(outer_step, s.x, s.m, None if under_way is None else await under_way, s.delta, before)
        return cast("Vector", x)

    async def settle(self, worker: Worker, s: State) -> bool:
        await super().settle(worker, s)
        if s.mean is None or s.delta is None:
            return False

        def last_step(x: Vector, mean: Vector, delta: Vector) -> Vector:
            return torch.sub(x, mean - delta / worker.size if self.eager else mean, alpha=self.outer_lr)

        x = worker.update(last_step, s.x, await s.mean, s.delta)
        s.delta = s.mean = None
        mean = await worker.average(worker.kept(x, over=self.base.mass(s.inner)), worker.everyone)
        s.x = worker.stored(mean, over=x)
        self.base.move(s.inner, mean)
        return True
