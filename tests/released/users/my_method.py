"""A user's own method, graph, network and data, written for the first release. See `releases.upgrade_imports`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import nn

from algorithms.stepwise import State, Stepwise
from algorithms.topology import Mixing, Topology
from algorithms.worker import Worker
from runner.data.dataset import InMemory


@dataclass
class Mine(Stepwise):
    """Gossip after each step, and a mean of all every H steps."""

    H: int = 8

    topology = "doubly_stochastic"

    async def step(self, worker: Worker, s: State) -> None:
        W, i = worker.graph.at(s.k), worker.rank
        g = await worker.gradient(s.x)
        x = worker.descend(s.x, g)
        received = await worker.exchange(dict.fromkeys(W.outgoing[i], (x,)), W.incoming[i], like=(x,))
        s.x = W.own[i] * x + sum(W.incoming[i][j] * x_j for j, (x_j,) in received.items())
        s.k += 1
        if s.k % self.H == 0:
            s.x = await worker.all_reduce(s.x, worker.everyone)


def pairs(n: int) -> Topology:
    """0 with 1, 2 with 3, and so on."""
    return Topology("pairs", (Mixing.uniform([[i ^ 1] for i in range(n)]),))


def linear(shape: Sequence[int], classes: int, *, bias: bool = True) -> nn.Module:
    """Softmax regression."""
    return nn.Sequential(nn.Flatten(), nn.Linear(shape[0] * shape[1] * shape[2], classes, bias=bias))


def stripes(*, train_samples: int = 256) -> InMemory:
    """Bright rows: which of four is the class."""
    labels = torch.arange(train_samples) % 4
    images = torch.zeros(train_samples, 1, 4, 4, dtype=torch.uint8)
    images[torch.arange(train_samples), 0, labels] = 200
    return InMemory((images, labels), (images[:64], labels[:64]), classes=4, mean=(0.2,), std=(0.3,))
