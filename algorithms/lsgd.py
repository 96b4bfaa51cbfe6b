"""LSGD: every worker is pulled towards the best one. Teng, Gao, Choromanska et al., NeurIPS 2019, arXiv:1905.10395.

    x <- x - lr step(g(x))
    every tau steps also      x <- x - lambda (x - x of the local leader)
    every tau_G steps also    x <- x - lambda_G (x - x of the global leader)

The leader is the worker whose last mini-batch had the lowest loss, within a group (local) or overall (global).

The synchronous form evaluates all terms at the x before the step. The authors' code differs: tau_G is 4 tau, the loss
is averaged over recent mini-batches, the pull follows the step, and every step adds a weak pull to the last leaders.

In the asynchronous form, a worker counts its own steps and is pulled after them. It picks the leader from the last
reported losses, requests that worker's x, and reports its own loss. This protocol was not checked against the paper.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Literal

import torch

from distsgd.algorithms.hier_avg import check_groups, group_of
from distsgd.algorithms.stepwise import State, Stepwise
from distsgd.algorithms.worker import Group, Symbols, Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class Leaders:
    """The settings that synchronous and asynchronous LSGD share.

    Args:
        tau: steps between pulls towards the local leader.
        global_tau: tau_G, steps between pulls towards the global leader; null: tau.
        local_pull: lambda.
        global_pull: lambda_G.
        S: workers per group, with adjacent ranks; null: one group per node.
    """

    tau: int = 4
    local_pull: float = 0.1
    global_pull: float = 0.1
    S: int | None = None
    global_tau: int | None = None

    def __post_init__(self) -> None:
        for name in ("tau", "global_tau"):
            interval = getattr(self, name)
            if interval is not None and interval < 1:
                raise ConfigError(f"algorithm.{name}", interval, "must be 1 step or more")

    def check(self, workers: int) -> None:
        check_groups(workers, self.S)

    def pulls(self, worker: Worker, k: int) -> list[tuple[Group, float]]:
        """Return (group, strength) for each group whose leader pulls this worker after k steps."""
        found = [(group_of(worker, self.S), self.local_pull)] if k % self.tau == 0 else []
        return found + ([(worker.everyone, self.global_pull)] if k % (self.global_tau or self.tau) == 0 else [])


@dataclass
class LSGD(Leaders, Stepwise):
    """The synchronous form."""

    paper_symbols: ClassVar[Symbols] = {"tau_G": "global_tau", "lambda": "local_pull", "lambda_G": "global_pull"}
    needs_everyone = "the workers compare all losses to choose a leader, and then wait for its model"

    async def step(self, worker: Worker, s: State) -> None:
        x = s.x
        g = await worker.gradient(x)
        s.x = worker.descend(x, g)
        s.k += 1
        pulls = self.pulls(worker, s.k)
        losses = await losses_of_all(worker) if pulls else {}
        for group, pull in pulls:
            lead = await spread(worker, x, leader(group, losses), group.ranks)
            s.x = torch.sub(s.x, x - lead, alpha=pull)


def leader(group: Group, losses: Mapping[int, float]) -> int:
    return min(group.ranks, key=lambda rank: (losses.get(rank, float("inf")), rank))


async def losses_of_all(worker: Worker) -> dict[int, float]:
    """Exchange the workers' last losses, and return them by rank."""
    mine = worker.last_loss
    others = [rank for rank in worker.everyone.ranks if rank != worker.rank]
    received = await worker.exchange(dict.fromkeys(others, (mine,)), others, like=(mine,))
    return {worker.rank: mine} | {rank: loss for rank, (loss,) in received.items()}


async def spread(worker: Worker, x: Vector, leader: int, ranks: Sequence[int]) -> Vector:
    """Broadcast the leader's x to its group. If the leader is gone, return the worker's own x."""
    if worker.rank == leader:
        outgoing = {rank: (x,) for rank in ranks if rank != leader}
        await worker.exchange(outgoing, [], like=(x,))
        return x
    received = await worker.exchange({}, [leader], like=(x,))
    return received[leader][0] if received else x


@dataclass
class AsyncState:
    x: Vector
    k: int = 0
    losses: dict[int, float] = field(default_factory=dict)  # the last loss that each worker reported


@dataclass
class AsyncLSGD(Leaders):
    """The asynchronous form."""

    topology: ClassVar[Literal["none"]] = "none"
    synchronous: ClassVar[bool] = False
    paper_symbols: ClassVar[Symbols] = {"tau_G": "global_tau", "lambda": "local_pull", "lambda_G": "global_pull"}

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(AsyncState(worker.initial()))
        worker.beside(self.answer(worker, s))
        while await worker.has_work():
            s.x = worker.descend(s.x, await worker.gradient(s.x))
            s.k += 1
            if pulls := self.pulls(worker, s.k):
                leads = [(leader(group, s.losses), pull) for group, pull in pulls if {*group.ranks} & {*s.losses}]
                s.losses[worker.rank] = worker.last_loss
                s.x = await self.pulled(worker, s, [lead for lead in leads if lead[0] != worker.rank])
            yield s.x
        await worker.leave()

    async def pulled(self, worker: Worker, s: AsyncState, leads: Sequence[tuple[int, float]]) -> Vector:
        asked = dict.fromkeys(rank for rank, _ in leads)
        for rank in worker.everyone.ranks:
            if rank != worker.rank:
                worker.send(rank, "loss", (s.losses[worker.rank], float(rank in asked)))
        answers = {rank: await worker.receive(rank, "model", like=(s.x, 0.0)) for rank in asked}
        x = s.x
        for rank, pull in leads:
            if (answer := answers[rank]) is not None:
                x = torch.sub(x, s.x - answer[0], alpha=pull)
                worker.merged(max(0, worker.progress - int(answer[1])))
        return x

    async def answer(self, worker: Worker, s: AsyncState) -> None:
        async for rank, (loss, asks) in worker.messages("loss", like=(0.0, 0.0)):
            s.losses[rank] = loss
            if asks:
                worker.send(rank, "model", (s.x, float(worker.progress)))
