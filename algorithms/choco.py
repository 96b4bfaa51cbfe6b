"""CHOCO-SGD: gossip with any compression. Koloskova, Stich, Jaggi, ICML 2019, arXiv:1902.00340.

    X <- X - lr step(G, X)
    Q = compressed(X - Y) ;  Y <- Y + Q         Q is sent; Y is the neighbours' estimate of X
    X <- X + c (Y W - Y)                        W doubly stochastic, the same in each step

The compression error stays in X - Y, so later steps send it. Each worker stores its columns of Y and Y W.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch

from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Symbols, Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State:
    x: Vector
    y: Vector  # this worker's column of Y
    mixed: Vector  # this worker's column of Y W
    k: int = 0


@dataclass
class Choco(Stepwise):
    """The module's docstring gives the update rule. `compression=` chooses the compressor.

    Args:
        consensus: c, the step size towards the neighbours.
    """

    consensus: float = 0.3

    topology = "static"
    sends = frozenset({"differences"})
    needs_every_message = begins_alike = True
    cycle = 1
    paper_symbols: ClassVar[Symbols] = {"gamma": "consensus"}

    def __post_init__(self) -> None:
        if not 0 < self.consensus <= 1:
            raise ConfigError("algorithm.consensus", self.consensus, "must be above 0 and at most 1")

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x, x, x)

    async def step(self, worker: Worker, s: State) -> None:
        x = worker.descend(s.x, await worker.gradient(s.x))
        q, mixed = await worker.mix_compressed(x - s.y, worker.graph.at(0), onto=s.mixed)
        y = s.y + q
        s.x, s.y, s.mixed, s.k = torch.add(x, mixed - y, alpha=self.consensus), y, mixed, s.k + 1
