"""SparseLoCo: local steps, sparse updates, and no outer momentum. After Sarfi et al. 2025, arXiv:2508.15706.

    H inner steps (AdamW), from theta - lookahead e_j, change the model by -Delta_j
    e_j <- decay e_j + Delta_j ;  send C(e_j) ;  e_j <- e_j - C(e_j)
    theta <- theta - lr sum_j C(e_j) / n      n: for each weight, the number of workers that have sent it

The compression C keeps the unsent changes e, which act as a momentum. That is the paper's rule, if lookahead = 0.
With a lookahead, a worker repeats less of what it has yet to send. The default rule also shrinks a worker's e by what
the others' messages have already done of it (see `sparse_merging.clear`). Otherwise each would send the same change
again later, and the model would overshoot. The steadier the weights drift, the less it shrinks and decays e: half
as much after three rounds of drift (six with period 1), and hardly at all after twice as many. Otherwise low learning
rates would train slowly.

The mean over those who have sent a weight follows the authors' code. These differ from the paper too:

- The period is 4 instead of 15, and 1 value in 64 is sent instead of 1 in 32.
- At the end of a short run, extra rounds send the unsent changes. In the paper they are lost.
- The values are the largest of each group of adjacent ones, which needs no sorting. The paper takes the largest in each
  64 x 64 tile of a tensor.
- Their two bits hold a sign, and one of two sizes per 128 values. The paper has four levels per tensor.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import ClassVar, Literal, cast

import torch

from distsgd.algorithms.blocks import Blocks, BlockState, refuse_blocks
from distsgd.algorithms.compression.encoding import Compression
from distsgd.algorithms.worker import Symbols, Vector, Worker
from distsgd.errors import require

RULES = "clear", "paper", "gain"
STEADY_ROUNDS, STEADY_STEPS = 3, 6  # the shortest steady drift. More harms low learning rates, and less high ones
RELEASED = {"period": 8, "lookahead": 0.3, "rule": "gain", "flush": False}  # the defaults of commit 57859a6d


@dataclass
class SparseLoCo(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: H, inner steps in a round.
        momentum: keep or reset the inner optimizer's state after a round.
        base: the method that takes the inner steps.
        outer_lr: lr.
        lookahead: the fraction of its unsent changes that a worker applies during a round (the paper: 0).
        rule: "clear", or "paper", which clears nothing. "gain" is the rule of commit 57859a6d: it multiplies the mean
            over all workers by `worker.gain()`, and looks ahead only after a round's first step.
        flush: a run that is too short to send most changes ends with more rounds, without steps.
    """

    period: int = 4
    outer_lr: float = 1.0
    lookahead: float = 0.6
    rule: Literal["clear", "paper", "gain"] = field(default="clear", kw_only=True)
    flush: bool = field(default=True, kw_only=True)

    paper_symbols: ClassVar[Symbols] = {"H": "period"}
    steps_in_place = reuses_memory = replays = True

    def __post_init__(self) -> None:
        super().__post_init__()
        refuse_blocks(self.base)
        require(0 <= self.lookahead <= 1, "algorithm.lookahead", self.lookahead, "must be from 0 to 1")
        require(self.rule in RULES, "algorithm.rule", self.rule, f"must be one of {', '.join(RULES)}")

    @property
    def _is_earlier(self) -> bool:
        return self.rule == "gain"

    def adapt_compression(self, compression: Compression) -> Compression:
        if self._is_earlier:
            return compression
        return compression.over_senders(self.rule == "clear", max(STEADY_ROUNDS, STEADY_STEPS / self.period))

    async def inner_step(self, worker: Worker, s: BlockState) -> None:
        await super().inner_step(worker, s)
        if self._is_earlier and s.k % self.period == 0:
            self._apply_unsent(worker, s, self.lookahead)

    async def end_block(self, worker: Worker, s: BlockState) -> None:
        await super().end_block(worker, s)
        if not self._is_earlier:
            self._apply_unsent(worker, s, self.lookahead)

    async def meet(self, worker: Worker, s: BlockState) -> Vector:
        self._apply_unsent(worker, s, -self.lookahead)
        return await super().meet(worker, s)

    def outer(self, worker: Worker, s: BlockState, mean: Vector) -> Vector:
        return self._moved(worker, s, mean, self.outer_lr * worker.gain())

    async def settle(self, worker: Worker, s: BlockState) -> bool:
        has_changed = await super().settle(worker, s)
        missing = worker.backlog() - -(-worker.progress // self.period)
        if not (self.flush and self.lookahead and worker.progress and missing > 0):
            return has_changed
        if not self._is_earlier:
            self._go_on_from(worker, s, s.x)  # this takes the lookahead back, without a rounding error
        for _ in range(missing):  # no step follows to correct an overshoot, so this adds only what workers trained with
            mean = await worker.average(self.base.mass(s.inner), worker.everyone, since=s.x)
            self._go_on_from(worker, s, self._moved(worker, s, mean, self.lookahead * self.outer_lr * worker.gain()))
        return True

    def iterate(self, s: BlockState) -> Vector:
        """Between two rounds, that is the shared model, although each worker has already looked ahead."""
        is_ahead = not self._is_earlier and self.lookahead and s.k % self.period == 0
        return s.x if is_ahead else super().iterate(s)

    def _moved(self, worker: Worker, s: BlockState, mean: Vector, lr: float) -> Vector:
        return cast("Vector", worker.update(lambda x, mean: torch.add(x, mean - x, alpha=lr), s.x, mean))

    def _apply_unsent(self, worker: Worker, s: BlockState, share: float) -> None:
        x = self.base.mass(s.inner)
        if share and (unsent := worker.unsent(x)) is not None:
            self.base.move(s.inner, worker.update(partial(torch.sub, alpha=share), x, unsent))
