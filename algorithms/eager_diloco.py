"""DiLoCo that does not wait for its outer gradients. Kale, Douillard, Donchev 2025, arXiv:2502.12996.

    H inner steps, from theta_j ;  Delta_j = theta_j - where they end       its mean Delta begins to be taken
    theta_j <- the outer step from theta_j, as DiLoCo's, with
        Delta of the block before                                           delayed
        that, and (Delta_j - Delta_j of the block before) / n               eager: its own part is fresh

While a mean is under way the next H steps are taken. What was before the first block counts as 0. At the end, of
which the paper says nothing, the last mean is taken in without momentum, and then all average their parameters.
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
    delta: Vector | None = None  # its own, of the last block; None: 0
    mean: Handle[Vector] | None = None  # of all of those, under way


@dataclass
class EagerDiLoCo(Blocks):
    """See the module.

    Args:
        period: H, inner steps in a block.
        momentum: of the inner optimiser, at the end of a block.
        base: who takes the inner steps.
        outer_lr: of the outer step.
        outer_momentum: of the outer step.
        nesterov: the outer step looks ahead.
        eager: whether a worker's own part is fresh.
    """

    outer_lr: float = 0.4
    outer_momentum: float = 0.5
    nesterov: bool = True
    eager: bool = True

    sends = frozenset({"early changes"})
    goes_on = False
    paper_symbols: ClassVar[Symbols] = {"H": "period", "mu": "outer_momentum"}
    short_run_momentum = "outer_momentum", 0.5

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
