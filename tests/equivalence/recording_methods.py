"""Methods that record values of their own."""

from dataclasses import dataclass

import torch

from distsgd import Stepwise
from distsgd.algorithms.downpour import Downpour


@dataclass
class Drifting(Stepwise):
    """It records the drift from its eighth step on, and in each step a counter and its gradient's norm."""

    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        x = worker.descend(s.x, g)
        s.x = await worker.all_reduce(x, worker.everyone)
        s.k += 1
        worker.record(counter=s.k, length=g.norm())
        if s.k % 8 == 0:
            worker.record(drift=(x - s.x).norm())


@dataclass
class Ranked(Stepwise):
    """Only some workers record."""

    name: str = "own_rank"
    is_vector: bool = False

    async def step(self, worker, s):
        s.x = worker.descend(s.x, await worker.gradient(s.x))
        if worker.rank:
            worker.record(**{self.name: s.x if self.is_vector else worker.rank}, lost=torch.tensor(torch.nan))


@dataclass
class Served(Downpour):
    """Its workers and its server record different values."""

    def push(self, worker, s, fetches):
        worker.record(own_rank=worker.rank)
        super().push(worker, s, fetches)

    async def serve(self, worker):
        async for x in super().serve(worker):
            worker.record(of_server=7)
            yield x
