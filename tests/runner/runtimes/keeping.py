"""Methods that keep their state in unusual places, or let values decide what they do."""

import random
from dataclasses import dataclass
from functools import cache

import numpy as np
import torch

from distsgd import Stepwise

MEANS = {}  # the mean gradient of each rank


@cache
def cached():
    return {"total": 0.0}


@dataclass
class Everywhere:
    """It has state in a local variable, views, an attribute, globals, a cache, and the generators."""

    topology = "none"
    synchronous = True

    async def run(self, worker):
        import kept_apart

        x, own = worker.initial(), np.random.default_rng(worker.rank)
        head, self.last, MEANS[worker.rank] = x[:10], torch.zeros_like(x), torch.zeros_like(x)
        self.bits = x.view(torch.uint8)
        while await worker.has_work():
            g = await worker.gradient(x)
            MEANS[worker.rank] = (MEANS[worker.rank] + g + self.last) / 3
            self.last = g * (own.random() + random.random() + np.random.rand() + torch.rand(())) / 4
            kept_apart.total, cached()["total"] = cached()["total"] + g / 9, kept_apart.total / 2
            x.copy_(worker.descend(x, MEANS[worker.rank] + kept_apart.total))
            head.copy_(await worker.all_reduce(head, worker.everyone))
            yield x


@dataclass
class Adaptive(Stepwise):
    """It keeps a number that it has read from its gradient."""

    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        s.longest = max(getattr(s, "longest", 0.0), float(g.norm()))
        s.x = worker.descend(s.x, g / s.longest)


@dataclass
class Picky(Stepwise):
    """It fails with gradients that are made up."""

    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        assert g.abs().max() > 0.01
        s.x = worker.descend(s.x, g)


class Jittering(torch.nn.Linear):
    """A model that draws from its process's generator of Python."""

    def __init__(self):
        super().__init__(64, 10)

    def forward(self, x):
        return super().forward(x.flatten(1)) * (1 + random.random() if self.training else 1)
