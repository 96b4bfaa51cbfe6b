"""QSR: Local SGD whose rounds grow as the learning rate falls. Gu, Lyu, Arora, Huang, ICLR 2024, arXiv:2310.14423.

    H = max(H0, (a / lr)^2, rounded down)          lr at the beginning of the round

During warm-up H = H0, because the low learning rate would otherwise give long rounds. This rule was not checked
against the paper.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from distsgd.algorithms.blocks import Blocks, BlockState
from distsgd.algorithms.worker import Symbols, Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State(BlockState):
    left: int = 0  # steps until the round ends
    first_lr: float | None = None  # kept from the first step of a round until the second


@dataclass
class QSR(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: H0.
        momentum: keep or reset the local optimizer's state after a round.
        base: the method that takes the local steps.
        growth: a.
    """

    period: int = 4
    growth: float = 0.02

    cycle = round_steps = None  # rounds follow the learning rate
    paper_symbols: ClassVar[Symbols] = {"H": "period", "H0": "period", "alpha": "growth"}
    steps_in_place = reuses_memory = replays = True
    reads_start = False

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.growth < 0:
            raise ConfigError("algorithm.growth", self.growth, "must be 0 or more; 0 is Local SGD")

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(self.stored_start(worker, x), self.begin_base(worker, x))

    def length(self, lr: float, next_lr: float) -> int:
        """Return the length of a round that starts at this learning rate."""
        if next_lr > lr or not lr > 0:
            return self.period
        return max(self.period, int((self.growth / lr) ** 2))

    async def step(self, worker: Worker, s: State) -> None:
        await self.inner_step(worker, s)
        lr = worker.last_lr
        if s.left == 0:  # only a round that may end at once needs the next learning rate now
            s.left, s.first_lr = self.length(lr, worker.lr if self.period == 1 else lr), lr
        elif s.first_lr is not None:
            s.left, s.first_lr = max(1, self.length(s.first_lr, lr) - 1), None
        s.k, s.left = s.k + 1, s.left - 1
        if s.left == 0:
            await self.end_block(worker, s)

    async def settle(self, worker: Worker, s: State) -> bool:
        if s.left == 0:
            return False
        await self.end_block(worker, s)
        s.left = 0
        return True
