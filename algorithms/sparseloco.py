"""SparseLoCo: local steps, sparse updates, and no outer momentum. After Sarfi et al. 2025, arXiv:2508.15706.

    H inner steps (AdamW), from theta, change the model by -Delta_j
    e_j <- decay e_j + Delta_j ;  theta <- theta - lr gain mean_j C(e_j) ;  e_j <- e_j - C(e_j)

The compression C keeps the unsent changes e, which act as a momentum. Two things are not in the paper. The `gain` makes
up for what C drops, so lr = 1 suits any compression and a worker that is left alone. And after a block's first step, a
worker trains at its model minus `lookahead` e_j, as in `error_reset`, so it repeats less of what it has yet to send.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import ClassVar, cast

import torch

from distsgd.algorithms.blocks import Blocks, BlockState, refuse_blocks
from distsgd.algorithms.worker import Symbols, Vector, Worker
from distsgd.errors import require


@dataclass
class SparseLoCo(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: H, inner steps in a block.
        momentum: keep or reset the inner optimizer's state after a block.
        base: the method that takes the inner steps.
        outer_lr: lr.
        lookahead: the share of its unsent changes that a worker applies during a block (the paper: 0).
    """

    outer_lr: float = 1.0
    lookahead: float = 0.3

    paper_symbols: ClassVar[Symbols] = {"H": "period"}
    steps_in_place = reuses_memory = True

    def __post_init__(self) -> None:
        super().__post_init__()
        refuse_blocks(self.base)
        require(0 <= self.lookahead <= 1, "algorithm.lookahead", self.lookahead, "must be from 0 to 1")

    async def inner_step(self, worker: Worker, s: BlockState) -> None:
        await super().inner_step(worker, s)
        if s.k % self.period == 0:  # not sooner, so that all workers have the same model between blocks
            self._apply_unsent(worker, s, self.lookahead)

    async def meet(self, worker: Worker, s: BlockState) -> Vector:
        self._apply_unsent(worker, s, -self.lookahead)
        return await super().meet(worker, s)

    def outer(self, worker: Worker, s: BlockState, mean: Vector) -> Vector:
        lr = self.outer_lr * worker.gain()
        return cast("Vector", worker.update(lambda x, mean: torch.add(x, mean - x, alpha=lr), s.x, mean))

    def _apply_unsent(self, worker: Worker, s: BlockState, share: float) -> None:
        x = self.base.mass(s.inner)
        if share and (unsent := worker.unsent(x)) is not None:
            self.base.move(s.inner, worker.update(partial(torch.sub, alpha=share), x, unsent))
