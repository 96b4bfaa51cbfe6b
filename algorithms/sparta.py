"""SPARTA: with each step a few random parameters are averaged. Beton et al., ICLR 2025 workshop MCDC (no arXiv number).

    x <- x - lr step(g(x)) ;  x[p] <- mean_j x_j[p]     p: random indices, the same on all workers, new in each step

This follows secondary sources. The authors combine it with DiLoCo (arXiv:2311.08105). Their code draws the indices
freely; here one index is drawn from each slice of length 1/share.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from torch import Tensor

from distsgd.algorithms.compression.sparsification import random_places
from distsgd.algorithms.stepwise import State, Stepwise
from distsgd.algorithms.worker import Worker
from distsgd.errors import ConfigError


@dataclass
class SPARTA(Stepwise):
    """The module's docstring gives the update rule.

    Args:
        share: the fraction of the parameters that each step averages.
    """

    share: float = 0.05

    goes_on = True
    cycle = 1
    steps_in_place = True

    def __post_init__(self) -> None:
        if not 0 < self.share <= 1:
            raise ConfigError("algorithm.share", self.share, "must be above 0 and at most 1")

    async def step(self, worker: Worker, s: State) -> None:
        x = worker.descend(s.x, await worker.gradient(s.x))
        number = math.ceil(self.share * x.numel())
        if isinstance(x, Tensor):
            places = random_places(x.numel(), number, worker.random("places", s.k), x.device)
            x = x.index_copy(0, places, await worker.all_reduce(x[places], worker.everyone))
        else:  # problem=none has no real vectors
            await worker.all_reduce(x[:number], worker.everyone)
        s.x, s.k = x, s.k + 1
