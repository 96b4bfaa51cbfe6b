"""Gossip-PGA: gossip with periodic global averaging. Chen, Yuan, Zhang, Pan, Xu, Yin, ICML 2021, arXiv:2105.09080.

X <- (X - lr step(G, X)) W          W is doubly stochastic; every H-th step averages over all workers instead
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from distsgd.algorithms.stepwise import State, Stepwise
from distsgd.algorithms.worker import Symbols, Worker
from distsgd.errors import ConfigError


@dataclass
class GossipPGA(Stepwise):
    """The module's docstring gives the update rule.

    Args:
        period: H, steps between global averages.
    """

    period: int = 8

    topology = "doubly_stochastic"
    paper_symbols: ClassVar[Symbols] = {"H": "period"}
    steps_in_place = True

    def __post_init__(self) -> None:
        if self.period < 1:
            raise ConfigError("algorithm.period", self.period, "must be 1 step or more")
        self.cycle = self.period  # type: ignore[misc]

    async def step(self, worker: Worker, s: State) -> None:
        W = worker.graph.at(s.k)
        s.k += 1
        x = worker.descend(s.x, await worker.gradient(s.x))
        if s.k % self.period == 0:
            s.x = await worker.all_reduce(x, worker.everyone)
        else:
            s.x = await worker.mix(x, W)
