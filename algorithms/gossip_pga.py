"""Gossip-PGA: gossip, and now and then the mean of all. Chen, Yuan, Zhang, Pan, Xu, Yin, ICML 2021, arXiv:2105.09080.

X <- (X - lr step(G, X)) W          W doubly stochastic; in every H-th step the mean over all workers in its place
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from distsgd.algorithms.dpsgd import combine, exchange_with_neighbours
from distsgd.algorithms.stepwise import State, Stepwise
from distsgd.algorithms.worker import Symbols, Worker


@dataclass
class GossipPGA(Stepwise):
    """See the module.

    Args:
        period: H.
    """

    period: int = 8

    topology = "doubly_stochastic"
    paper_symbols: ClassVar[Symbols] = {"H": "period"}

    def __post_init__(self) -> None:
        if self.period < 1:
            raise ValueError(f"algorithm.period={self.period}: all average every step or less often; use 1 or more")
        self.cycle = self.period  # type: ignore[misc]

    async def step(self, worker: Worker, s: State) -> None:
        W = worker.graph.at(s.k)
        s.k += 1
        x = worker.descend(s.x, await worker.gradient(s.x))
        if s.k % self.period == 0:
            s.x = await worker.all_reduce(x, worker.everyone)
        else:
            s.x = combine(worker, W, x, await exchange_with_neighbours(worker, W, x))
