"""Methods that take several gradients or optimizer steps in one update."""

from dataclasses import dataclass

import torch

from distsgd import State, Stepwise


@dataclass
class Sharp(Stepwise):
    """Sharpness-aware steps. With `again=false`, each of the `batches` gradients has a mini-batch of its own."""

    again: bool = True
    batches: int = 2
    shared: bool = False

    goes_on = True

    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        for _ in range(self.batches - 1):
            group = worker.everyone if self.shared else None
            g = await worker.gradient(s.x + 0.05 * g / (g.norm() + 1e-12), group, again=self.again)
        s.x = await worker.all_reduce(worker.descend(s.x, g), worker.everyone)


@dataclass
class Extragradient(Stepwise):
    """It takes two optimizer steps on each mini-batch."""

    again: bool = True

    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        ahead = worker.descend(s.x, g)
        s.x = worker.descend(s.x, await worker.gradient(ahead, again=True) if self.again else g)


@dataclass
class Alone:
    """An asynchronous method without messages. It counts the repeated gradients that equal the first."""

    topology = "none"
    synchronous = False

    async def run(self, worker):
        s = worker.restore(State(worker.initial()))
        while await worker.has_work():
            g = await worker.gradient(s.x)
            s.k += torch.allclose(g, await worker.gradient(s.x, again=True))
            worker.record(repeats=s.k)
            s.x = worker.descend(s.x, g)
            yield s.x


@dataclass
class Repeating(Stepwise):
    """It begins each update by computing the last one's gradient again, which must have the same bits."""

    early: bool = False

    async def step(self, worker, s):
        if s.k or self.early:
            assert torch.equal(await worker.gradient(s.x, again=True), s.g)
        s.g = await worker.gradient(s.x)
        s.k += 1
