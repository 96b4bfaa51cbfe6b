"""Downpour SGD: gradients go to a parameter server, parameters come back. Dean et al., NeurIPS 2012 (no arXiv number).

This was not checked against the paper (see the comparison in arXiv:1412.6651). A worker's step is:

    g = grad(x) + lambda x ;  a <- a + g ;  x <- x - lr step(g)      lambda: weight decay
    every n_push steps:   push a ;  a <- 0              the server: x~ <- x~ - lr step(a), at once
    every n_fetch steps:  x <- x~

With n_push = n_fetch = 1 this is the asynchronous SGD of Jin et al. (arXiv:1611.04581). The server uses the configured
optimizer; Dean et al. recommend Adagrad (optimizer=adagrad). Pushed gradients include weight decay, so the server adds
none, except for AdamW's decoupled decay. A worker waits for a fetch, but not for a push.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from typing import ClassVar, Literal

from distsgd.algorithms.worker import Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State:
    x: Vector
    a: Vector | None = None  # None: 0
    versions: dict[int, int] = field(default_factory=dict)  # each server's version at the last fetch
    k: int = 0


@dataclass
class Centre:
    x: Vector
    version: int = 0  # how many pushes it has applied


@dataclass
class Downpour:
    """The module's docstring gives the update rule.

    Args:
        n_push: steps between pushes.
        n_fetch: steps between fetches.
    """

    n_push: int = 4
    n_fetch: int = 4

    topology: ClassVar[Literal["none"]] = "none"
    synchronous: ClassVar[bool] = False
    weak_on_text = "stale gradients", "async_local_sgd"

    def __post_init__(self) -> None:
        for name in ("n_push", "n_fetch"):
            if getattr(self, name) < 1:
                raise ConfigError(f"algorithm.{name}", getattr(self, name), "must be 1 step or more")

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(State(worker.initial()))
        while await worker.has_work():
            g = worker.prepared(s.x, await worker.gradient(s.x))
            s.a = g if s.a is None else s.a + g
            s.k += 1
            fetches, pushes = s.k % self.n_fetch == 0, s.k % self.n_push == 0
            if pushes:
                self.push(worker, s, fetches)
            elif fetches:
                for server in worker.servers:
                    worker.send(server, "fetch", (float(s.k),))
            if fetches:
                await self.fetch(worker, s)
            else:
                s.x = worker.descend(s.x, g, prepared=True)
            yield s.x
        if s.a is not None:
            self.push(worker, s, False)
        await worker.leave()

    def push(self, worker: Worker, s: State, fetches: bool) -> None:
        for server, part in worker.shards(s.a).items():  # type: ignore[arg-type]
            worker.send(server, "push", (part, float(s.versions.get(server, 0)), float(fetches)))
        s.a = None

    async def fetch(self, worker: Worker, s: State) -> None:
        s.x = await fetched(worker, s.x, s.versions)

    async def serve(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(Centre(worker.initial()))
        worker.beside(self.answer(worker, s))
        async for sender, (a, version, fetches) in worker.messages("push", like=(s.x, 0.0, 0.0)):
            s.x = worker.descend(s.x, a, prepared=True)
            worker.merged(s.version - int(version))
            s.version += 1
            if fetches:
                worker.send(sender, "parameters", (s.x, float(s.version)))
            yield s.x

    async def answer(self, worker: Worker, s: Centre) -> None:
        async for sender, _ in worker.messages("fetch", like=(0.0,)):
            worker.send(sender, "parameters", (s.x, float(s.version)))


async def fetched(worker: Worker, x: Vector, versions: dict[int, int]) -> Vector:
    """Receive the servers' parameters and update `versions`. If a server is gone, keep that part of x."""
    parts = worker.shards(x)
    for server, part in parts.items():
        answer = await worker.receive(server, "parameters", like=(part, 0.0))
        if answer is not None:
            parts[server], version = answer
            versions[server] = int(version)
    return worker.joined(parts)
