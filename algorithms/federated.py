"""FedAvg, FedProx and SCAFFOLD as steps of workers without a server, which is what a user's own loop can drive.

`run-experiment` uses `algorithms.fedavg`, and these only for the runs that were begun with them.

FedAvg, McMahan et al., AISTATS 2017, arXiv:1602.05629, Algorithm 1, with the same number of steps for all:

    K times:  y_i <- y_i - lr step(g_i(y_i))
    x <- x + global_rate sum_i n_i (y_i - x) / sum_i n_i          n_i: the client's samples

FedProx, Li et al., MLSys 2020, arXiv:1812.06127, adds mu (y_i - x) to each gradient.
SCAFFOLD, Karimireddy et al., ICML 2020, arXiv:1910.06378, Algorithm 1 with option II, adds c - c_i. After a round:

    c_i <- the mean of the round's gradients,  c <- the mean of the c_i of all clients
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

import torch

from distsgd.algorithms.blocks import Blocks, BlockState
from distsgd.algorithms.stepwise import LocalSteps
from distsgd.algorithms.worker import Symbols, Vector, Worker
from distsgd.errors import require


@dataclass
class FedAvg(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: K: local steps in a round.
        weighted: weigh each client by its samples. Otherwise all count the same.
        global_rate: the server's step along the mean change.
    """

    weighted: bool = True
    global_rate: float = 1.0

    paper_symbols: ClassVar[Symbols] = {"K": "period"}
    goes_on = False
    needs_everyone = "the weights of its mean are those of all workers"
    steps_in_place = True

    def __post_init__(self) -> None:
        super().__post_init__()
        require(self.has_interval, "algorithm.base", type(self.base).__name__, f"must be {LocalSteps.__name__}")
        require(self.global_rate > 0, "algorithm.global_rate", self.global_rate, "must be a positive number")

    async def meet(self, worker: Worker, s: Any) -> Vector:
        change = (s.inner.x - s.x) * (worker.weight if self.weighted else 1.0)
        x: Vector = s.x + self.global_rate * await worker.all_reduce(change, worker.everyone, since=0.0)
        return x


@dataclass
class FedProx(FedAvg):
    """FedAvg whose clients are drawn to the round's start.

    Args:
        mu: the weight of the proximal term.
    """

    mu: float = 0.01

    async def inner_step(self, worker: Worker, s: Any) -> None:
        g = await worker.gradient(s.inner.x)
        s.inner.x = worker.descend(s.inner.x, g + self.mu * (s.inner.x - s.x))


@dataclass(kw_only=True)
class Controls(BlockState):
    c: Vector
    of_clients: Vector  # c_i, as one row for each client of this worker
    gradients: Vector  # the sum of this round's


@dataclass
class Scaffold(FedAvg):
    """FedAvg whose clients correct their drift. Each round sends two vectors."""

    weighted: bool = False

    def begin(self, worker: Worker, x: Vector) -> Controls:
        s, zero = super().begin(worker, x), torch.zeros_like(x)
        return Controls(s.x, s.inner, c=zero, of_clients=zero.repeat(worker.clients, 1), gradients=zero)

    async def inner_step(self, worker: Worker, s: Any) -> None:
        g = await worker.gradient(s.inner.x)
        s.gradients = s.gradients + g
        s.inner.x = worker.descend(s.inner.x, g + s.c - s.of_clients[_row(worker, g)].squeeze(0))

    async def meet(self, worker: Worker, s: Any) -> Vector:
        own = s.gradients / (s.k % self.period or self.period)
        change = own - s.of_clients[row := _row(worker, own)].squeeze(0)
        s.of_clients[row], s.gradients = own.unsqueeze(0), torch.zeros_like(own)
        s.c = s.c + await worker.all_reduce(change, worker.everyone, since=0.0, of="controls") / worker.clients
        return await super().meet(worker, s)


def _row(worker: Worker, like: Vector) -> torch.Tensor:
    """Return the client's row on the device of `like`. An index on the host would make it wait for a GPU."""
    return worker.client.to(like.device, non_blocking=True)
