"""NoLoCo: DiLoCo without a collective; at the end of a round random pairs meet. Kolehmainen et al., arXiv:2506.10911.

    H inner steps (AdamW), from p ;  Delta = theta - p
    m <- a m + b mean(Delta) + b (mean(p) - p) ;  p <- p + m            means over the worker and its partner
    theta <- p

All workers draw the same new pairs for each round. With an odd number of workers, one has no partner.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import ClassVar, cast

from distsgd.algorithms.blocks import Blocks, BlockState
from distsgd.algorithms.topology import Mixing
from distsgd.algorithms.worker import Symbols, Vector, Worker


@dataclass
class State(BlockState):
    m: Vector | None = None  # None: 0


@dataclass
class NoLoCo(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: H, inner steps in a round (the paper: 50).
        momentum: keep or reset the inner optimizer's state after a round.
        base: the method that takes the inner steps.
        outer_momentum: a.
        outer_lr: b.
    """

    outer_momentum: float = 0.5
    outer_lr: float = 0.7

    sends = frozenset({"parameters"})
    goes_on, gossips = False, True
    cycle = None  # pairs are drawn at random
    round_steps = None
    paper_symbols: ClassVar[Symbols] = {
        "H": "period",
        "mu": "outer_momentum",
        "alpha": "outer_momentum",
        "beta": "outer_lr",
    }
    short_run_momentum = "outer_momentum", 0.5
    steps_in_place = True

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x, self.begin_base(worker, x))

    async def meet(self, worker: Worker, s: State) -> Vector:
        delta, p = await worker.mix((self.base.mass(s.inner) - s.x, s.x), pairs_at(worker, s.k))
        m = p - s.x
        m += delta
        m *= self.outer_lr
        s.m = m if s.m is None else m.add_(s.m, alpha=self.outer_momentum)
        return cast("Vector", s.x + s.m)


def pairs_at(worker: Worker, k: int) -> Mixing:
    """Return the random pairs of step k."""
    ranks = list(range(worker.size))
    worker.random("pairs", k).shuffle(ranks)
    return _paired(tuple(ranks))


@lru_cache(maxsize=4)  # all simulated workers ask for the same ones
def _paired(ranks: tuple[int, ...]) -> Mixing:
    partners = {rank: ranks[place ^ 1 : (place ^ 1) + 1] for place, rank in enumerate(ranks)}
    return Mixing.uniform(partners[rank] for rank in range(len(ranks)))
