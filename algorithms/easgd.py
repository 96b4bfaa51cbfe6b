"""Elastic averaging around a centre: EASGD and EAMSGD. Zhang, Choromanska, LeCun, NeurIPS 2015, arXiv:1412.6651.

The asynchronous form follows the authors' code. A parameter server holds the centre c; t counts a worker's own steps:

    if t % tau == 0:  pull c ;  e = alpha (x - c) at the x before this step ;  the server: c <- c + e
    EASGD    x <- x - lr step(g(x)) ;  x <- x - e
    EAMSGD   v <- delta v ;  x <- x + v ;  g = grad(x) ;  x <- x - lr g ;  v <- v - lr g ;  x <- x - e

With p workers, alpha = beta / p. The velocity v is never reset or sent. EAMSGD needs a local optimizer without
momentum: torch's Nesterov stores the look-ahead point, so the elastic pull would act on the wrong iterate.
Jin et al. (arXiv:1611.04581) use EAMSGD with beta = 0.8, delta = 0.9, and tau = 1 or 10. Their framework takes the
gradient before the pull, as here, and their Algorithm 2 after it. Zhang et al.'s EASGD has no momentum. The server
computes e from the x it receives and replies with the old c. So an exchange takes one round trip, and no other worker
can interrupt it.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from typing import ClassVar, Literal

import torch

from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State:
    x: Vector
    v: Vector | None = None  # None: 0
    k: int = 0


@dataclass
class Centre:
    x: Vector
    k: int = 0  # exchanges
    met: dict[int, int] = field(default_factory=dict)  # k after each worker's last exchange


@dataclass
class EASGD:
    """Asynchronous EASGD, and EAMSGD with delta > 0.

    Args:
        tau: a worker's steps between exchanges with the centre.
        beta: alpha times the number of workers.
        delta: momentum of EAMSGD; 0 is EASGD.
    """

    tau: int = 4
    beta: float = 0.8
    delta: float = 0.0

    topology: ClassVar[Literal["none"]] = "none"
    synchronous: ClassVar[bool] = False

    def __post_init__(self) -> None:
        check(self.tau, self.beta)
        if not 0 <= self.delta < 1:
            raise ConfigError("algorithm.delta", self.delta, "must be at least 0 and below 1")

    @property
    def weak_on_text(self) -> tuple[str, str] | None:
        return ("plain steps", "easgd") if self.delta > 0 else None

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(State(worker.initial()))
        while await worker.has_work():
            e = await self.pull(worker, s.x) if s.k % self.tau == 0 else None
            y, v = s.x, s.v
            if self.delta > 0 and v is not None:
                v = self.delta * v
                y = y + v
            x = worker.descend(y, await worker.gradient(y))
            if self.delta > 0:
                s.v = x - y if v is None else v + (x - y)
            s.x = x if e is None else x - e
            s.k += 1
            yield s.x
        await worker.leave()

    async def pull(self, worker: Worker, x: Vector) -> Vector:
        """Exchange with the centre, and return the elastic difference e."""
        parts = worker.shards(x)
        for server, part in parts.items():
            worker.send(server, "elastic", (part,))
        for server, part in parts.items():
            answer = await worker.receive(server, "centre", like=(part,))
            parts[server] = part if answer is None else answer[0]
        return (self.beta / worker.size) * (x - worker.joined(parts))

    async def serve(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(Centre(worker.initial()))
        async for sender, (x,) in worker.messages("elastic", like=(s.x,)):
            worker.send(sender, "centre", (s.x,))
            s.x = s.x + (self.beta / worker.size) * (x - s.x)
            worker.merged(s.k - s.met.get(sender, 0))  # other workers' exchanges since this sender's last one
            s.k += 1
            s.met[sender] = s.k
            yield s.x


def check(tau: int, beta: float) -> None:
    if tau < 1:
        raise ConfigError("algorithm.tau", tau, "must be 1 step or more")
    if not 0 <= beta <= 1:
        raise ConfigError("algorithm.beta", beta, "is alpha times the workers, and must be from 0 (never pulled) to 1")


@dataclass
class SyncState:
    x: Vector
    c: Vector
    k: int = 0


@dataclass
class SyncEASGD(Stepwise):
    """Synchronous EASGD, every worker with a copy of the centre:

        c <- (1 - beta) c + beta mean_j x_j ;  x <- (1 - alpha) x + alpha c - lr step(g(x)),  with x and c from before

    LSGD's released code also implements this method, but pulls workers after the step.

    Args:
        tau: steps between exchanges with the centre.
        beta: alpha times the number of workers.
    """

    tau: int = 4
    beta: float = 0.9

    needs_everyone = "its centre is pulled by a sum over all workers"

    def __post_init__(self) -> None:
        check(self.tau, self.beta)
        self.cycle = self.tau  # type: ignore[misc]

    def begin(self, worker: Worker, x: Vector) -> SyncState:
        return SyncState(x, x)

    async def step(self, worker: Worker, s: SyncState) -> None:
        x, elastic = s.x, s.k % self.tau == 0
        mean = await worker.all_reduce(x, worker.everyone) if elastic else None
        s.x = worker.descend(x, await worker.gradient(x))
        if mean is not None:
            s.x = torch.sub(s.x, x - s.c, alpha=self.beta / worker.size)
            s.c = torch.lerp(s.c, mean, self.beta)
        s.k += 1

    def centre(self, s: SyncState) -> Vector:
        """Return this worker's copy of the centre."""
        return s.c

    def move(self, s: SyncState, x: Vector) -> None:
        s.x = s.c = x
