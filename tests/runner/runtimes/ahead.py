"""Algorithms that overlap their means with computation."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass

import torch

from distsgd.algorithms.stepwise import State
from distsgd.algorithms.worker import Vector, Worker


@dataclass
class Ahead:
    """Starts a mean for each part of x, computes a gradient, and then awaits the means in reverse order.

    Args:
        messages: all of x goes round the workers as well.
        half: the means are taken in half precision.
    """

    parts: int = 1
    messages: bool = False
    half: bool = False

    topology = "none"
    synchronous = True

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(State(worker.initial()))
        end = worker.layers[-1].place.stop
        while await worker.has_work():
            pieces = [s.x[end * part // self.parts : end * (part + 1) // self.parts] for part in range(self.parts)]
            under_way = [worker.all_reduce(piece.half() if self.half else piece, worker.everyone) for piece in pieces]
            if self.messages:
                after, before = (worker.rank + 1) % worker.size, (worker.rank - 1) % worker.size
                exchange = worker.exchange({after: (s.x,)}, [before])
            g = await worker.gradient(s.x)
            means = [await each for each in reversed(under_way)]
            if self.messages:
                await exchange
            x = torch.cat([mean.float() if self.half else mean for mean in reversed(means)])
            s.x = worker.descend(x, g)
            yield s.x


@dataclass
class Beside:
    """Takes one step, in which a message or a gradient shares the links with the mean of a part of x.

    What is awaited first is yielded first: the mean beside a message, the gradient beside a mean.
    """

    part: float = 1.0
    sends: str = "message"

    topology = "none"
    synchronous = True

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        x = worker.initial()
        mean = worker.all_reduce(x[: round(self.part * worker.layers[-1].place.stop)], worker.everyone)
        if self.sends == "gradient":
            await worker.gradient(x, mean_over=worker.everyone)
            yield x
            await mean
        else:
            await worker.gradient(x)
            exchange = worker.exchange({1 - worker.rank: (x,)}, [1 - worker.rank])
            await mean
            yield x
            await exchange
        yield x
