"""A user's own method and model, as the manual shows them. Stored runs hash this file, so never change it."""

from dataclasses import dataclass

from torch import nn

from distsgd import State, Stepwise, Worker


@dataclass
class Averaging(Stepwise):
    H: int = 3

    async def step(self, worker: Worker, s: State) -> None:
        s.x = worker.descend(s.x, await worker.gradient(s.x))
        s.k += 1
        if s.k % self.H == 0:
            s.x = await worker.all_reduce(s.x, worker.everyone)


def normalized(shape, classes):
    inputs = shape[0] * shape[1] * shape[2]
    return nn.Sequential(nn.Flatten(), nn.Linear(inputs, 4), nn.BatchNorm1d(4), nn.ReLU(), nn.Linear(4, classes))
