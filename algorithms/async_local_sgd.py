"""Asynchronous Local SGD with delayed Nesterov momentum. Liu et al. 2024, arXiv:2401.09135.

A worker fetches theta, takes H steps to x, pushes Delta = theta - x, and fetches theta again. With n workers, the
server does this for every push:

    S <- S + Delta
    every n-th:   m <- mu m + S / n ;  S <- 0 ;  theta <- theta - lr (Delta / n + (1 - c n + c) mu m)
    else:                                        theta <- theta - lr (Delta / n + c mu m)

This follows secondary sources. The paper gives slow workers fewer steps; here they push less often.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from typing import ClassVar, Literal

import torch

from distsgd.algorithms.downpour import fetched
from distsgd.algorithms.worker import Symbols, Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State:
    x: Vector
    start: Vector  # theta, as it was fetched
    versions: dict[int, int] = field(default_factory=dict)  # each server's version at the last fetch
    k: int = 0


@dataclass
class Centre:
    x: Vector
    m: Vector | None = None  # None: 0
    waiting: Vector | None = None  # S; None: 0
    version: int = 0  # how many pushes it has applied


@dataclass
class AsyncLocalSGD:
    """The module's docstring gives the update rule.

    Args:
        period: H, local steps between pushes.
        outer_lr: lr.
        outer_momentum: mu.
        early: c, from 0 to 1/n: the fraction of the momentum that is applied between its updates.
    """

    period: int = 8
    outer_lr: float = 0.7
    outer_momentum: float = 0.5
    early: float = 0.0

    topology: ClassVar[Literal["none"]] = "none"
    synchronous: ClassVar[bool] = False
    paper_symbols: ClassVar[Symbols] = {"H": "period", "mu": "outer_momentum", "c": "early"}
    short_run_momentum = "outer_momentum", 0.5

    def __post_init__(self) -> None:
        if self.period < 1:
            raise ConfigError("algorithm.period", self.period, "must be 1 step or more")

    def check(self, workers: int) -> None:
        if not 0 <= self.early <= 1 / workers:
            raise ConfigError("algorithm.early", self.early, f"must be from 0 to 1 / workers, here {1 / workers:g}")

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        x = worker.initial()
        s = worker.restore(State(x, x))
        while await worker.has_work():
            s.x = worker.descend(s.x, await worker.gradient(s.x))
            s.k += 1
            if s.k % self.period == 0:
                self.push(worker, s)
                s.x = s.start = await fetched(worker, s.x, s.versions)
            yield s.x
        if s.k % self.period:
            self.push(worker, s)
            await fetched(worker, s.x, s.versions)
        await worker.leave()

    def replace(self, s: State, x: Vector) -> None:
        """Restart a returning worker at x. The state s is a copy of another worker's."""
        s.x = s.start = x

    def push(self, worker: Worker, s: State) -> None:
        for server, part in worker.shards(s.start - s.x).items():
            worker.send(server, "push", (part, float(s.versions.get(server, 0))))

    async def serve(self, worker: Worker) -> AsyncGenerator[Vector]:
        s, n, mu = worker.restore(Centre(worker.initial())), worker.size, self.outer_momentum
        async for sender, (delta, version) in worker.messages("push", like=(s.x, 0.0)):
            worker.merged(s.version - int(version))
            s.version += 1
            s.waiting = delta if s.waiting is None else s.waiting + delta
            active = self.early
            if s.version % n == 0:
                s.m = s.waiting / n if s.m is None else torch.add(s.waiting / n, s.m, alpha=mu)
                s.waiting, active = None, 1 - self.early * n + self.early
            step = delta / n if s.m is None else torch.add(delta / n, s.m, alpha=active * mu)
            s.x = torch.sub(s.x, step, alpha=self.outer_lr)
            worker.send(sender, "parameters", (s.x, float(s.version)))
            yield s.x
