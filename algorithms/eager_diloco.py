"""DiLoCo that does not wait for its outer gradients. Kale, Douillard, Donchev 2025, arXiv:2502.12996.

    H inner steps, from theta_j to x_j ;  Delta_j = theta_j - x_j           start the all-reduce of the mean Delta
    theta_j <- DiLoCo's outer step from theta_j, along
        the previous Delta                                                  delayed
        the previous Delta + (Delta_j - the previous Delta_j) / n           eager: the worker's own part is fresh

The all-reduce overlaps with the next H steps. In the first block, previous values are 0. The paper does not say how
training ends. Here the last mean is applied without momentum, and then all workers average their parameters.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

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
        period: H, inner steps in a block.
        momentum: keep or reset the inner optimizer's state after a block.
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
    paper_symbols: ClassVar[Symbols] = {"H": "period", "mu": "outer_momentum"}
    short_run_momentum = "outer_momentum", 0.5
    steps_in_place = True

    def __post_init__(self) -> None:
        super().__post_init__()
        refuse_blocks(self.base)

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x, self.begin_base(worker, x))

    async def meet(self, worker: Worker, s: State) -> Vector:
        delta, before, under_way = s.x - self.base.mass(s.inner), s.delta, s.mean
        s.delta, s.mean = delta, worker.all_reduce(delta, worker.everyone, since=0.0)
        step = torch.zeros_like(delta) if under_way is None else await under_way
        if self.eager:
            step = torch.add(step, delta if before is None else delta - before, alpha=1 / worker.size)
        x, s.m = nesterov_step(s.x, step, s.m, self.outer_lr, self.outer_momentum, self.nesterov)
        return x

    async def settle(self, worker: Worker, s: State) -> bool:
        await super().settle(worker, s)
        if s.mean is None or s.delta is None:
            return False
        last = await s.mean - s.delta / worker.size if self.eager else await s.mean
        x = await worker.all_reduce(torch.sub(s.x, last, alpha=self.outer_lr), worker.everyone)
        s.delta = s.mean = None
        self.move(s, x)
        return True
