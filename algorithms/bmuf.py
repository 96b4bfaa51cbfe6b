"""BMUF: block-wise model-update filtering. Chen & Huo, ICASSP 2016 (no arXiv number; compared in arXiv:1910.00643).

    local steps, from w ;  G = mean_j x_j - w          the round's mean change
    Delta <- eta Delta + zeta G ;  W <- W + Delta      the global model
    the next round begins at  w = W  (classical block momentum)  or at  w = W + eta Delta  (Nesterov's)

A block momentum eta of 1 - 1/N compensates for averaging over N workers. This Nesterov form equals DiLoCo's outer step
(`algorithms.diloco`). CNTK and fairseq instead add Delta to the look-ahead point, W <- w + Delta. The defaults follow
CNTK, the first implementation: eta = 1 - 1/N, and the local optimizer is reset after each round.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

import torch

from distsgd.algorithms.blocks import Blocks, BlockState
from distsgd.algorithms.worker import Symbols, Vector, Worker


@dataclass
class State(BlockState):
    delta: Vector | None = None  # None: 0
    global_x: Vector | None = None  # W; None if it equals s.x


@dataclass
class BMUF(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: local steps in a round.
        momentum: keep or reset the local optimizer's state after a round. Keeping it adds to eta and may diverge.
        base: the method that takes the local steps.
        block_momentum: eta; null: 1 - 1/N.
        block_lr: zeta.
        nesterov: begin the next round at the look-ahead point.
    """

    momentum: Literal["keep", "reset"] = "reset"
    block_momentum: float | None = None
    block_lr: float = 1.0
    nesterov: bool = False

    paper_symbols: ClassVar[Symbols] = {"H": "period", "eta": "block_momentum", "zeta": "block_lr"}
    short_run_momentum = "block_momentum", 0.3
    steps_in_place = replays = counts_workers = True

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x, self.begin_base(worker, x))

    def outer(self, worker: Worker, s: State, mean: Vector) -> Vector:
        eta = 1 - 1 / worker.size if self.block_momentum is None else self.block_momentum
        W = s.x if s.global_x is None else s.global_x
        G = mean - s.x
        s.delta = self.block_lr * G if s.delta is None else torch.add(eta * s.delta, G, alpha=self.block_lr)
        W = W + s.delta
        if not self.nesterov:
            return W
        s.global_x = W
        return torch.add(W, s.delta, alpha=eta)

    def move(self, s: State, x: Vector) -> None:
        super().move(s, x)
        s.global_x = None
