"""Algorithms that change their vectors in place, as users might write them."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Any

import torch

from distsgd.algorithms.sasgd import SASGD
from distsgd.algorithms.stepwise import LocalSteps
from distsgd.algorithms.worker import Vector, Worker

DECAY = 0.01


@dataclass
class State:
    x: Vector
    anchor: Vector
    under_way: Any = None
    k: int = 0


@dataclass
class InPlace:
    """Subclasses define the step. The algorithm object also keeps some state itself."""

    steps_taken: int = 0

    topology = "none"
    synchronous = True

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(State(worker.initial(), worker.initial()))
        s.x.add_(0.01 * worker.rank)
        while await worker.has_work():
            self.steps_taken += 1
            await self.step(worker, s)
            s.k += 1
            yield s.x

    async def step(self, worker: Worker, s: State) -> None:
        """Takes SGD steps by hand, with a pull towards the starting point."""
        g = await worker.gradient(s.x)
        g += DECAY * s.x
        s.x -= worker.lr / self.steps_taken * g
        s.x.lerp_(s.anchor, 0.1)
        s.anchor.mul_(0.9)


class Rebinding(InPlace):
    """The same numbers, and no vector is ever changed in place."""

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x)
        s.x = torch.lerp(s.x - worker.lr / self.steps_taken * (g + DECAY * s.x), s.anchor, 0.1)
        s.anchor = s.anchor * 0.9


class MeanGradient(InPlace):
    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x, mean_over=worker.everyone)
        s.x.sub_(g.mul_(worker.lr).add_(s.x, alpha=DECAY))
        s.anchor = g
        g += worker.rank


class MeanModel(InPlace):
    async def step(self, worker: Worker, s: State) -> None:
        s.x.sub_(worker.lr * await worker.gradient(s.x))
        if s.k % 3 == 2:
            s.x = await worker.all_reduce(s.x, worker.everyone)
            s.x.add_(s.anchor, alpha=0.01 * worker.rank)


class Neighbours(InPlace):
    """Mixes in received vectors in place, while its own message may still be in flight."""

    async def step(self, worker: Worker, s: State) -> None:
        others = [rank for rank in range(worker.size) if rank != worker.rank]
        message = worker.exchange(dict.fromkeys(others, (s.x, 1.0)), others)
        s.x.sub_(worker.lr * await worker.gradient(s.x))
        for x, _ in (await message).values():
            s.x.add_(x.sub_(s.x).mul_(0.25))


class Overlapped(InPlace):
    """Merges the message of the previous step."""

    async def step(self, worker: Worker, s: State) -> None:
        peer = worker.size - 1 - worker.rank
        before, s.under_way = s.under_way, worker.exchange({peer: (s.x,)}, [peer])
        s.x.mul_(0.5)
        if before is not None:
            s.x.add_((await before)[peer][0], alpha=0.5)
        s.x.sub_(worker.lr * await worker.gradient(s.x))


class BeforeItIsRead(InPlace):
    """Changes what it has sent before its receiver has begun to take it."""

    async def step(self, worker: Worker, s: State) -> None:
        if worker.rank == 0:
            worker.exchange({1: (s.x,)}, [])
            s.x.zero_()
            await worker.all_reduce(s.anchor, worker.everyone)
        else:
            await worker.all_reduce(s.anchor, worker.everyone)
            s.x.add_((await worker.exchange({}, [0], like=(s.x,)))[0][0])
        s.x.sub_(worker.lr * await worker.gradient(s.x))


class UnderWay(InPlace):
    """Changes the point at which it has asked for a gradient."""

    async def step(self, worker: Worker, s: State) -> None:
        g = worker.gradient(s.x)
        s.x.mul_(0.5)
        s.x -= worker.lr * await g  # refused here


class Resent(InPlace):
    """Changes a mean gradient, sends it, and takes a step along it."""

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x, mean_over=worker.everyone)
        g.mul_(0.5 + worker.rank)
        peer = worker.size - 1 - worker.rank
        await worker.exchange({peer: (g,)}, [peer])
        s.x = worker.descend(s.x, g)


class AfterItsEnd(InPlace):
    """Changes a vector after yielding it, and after passing it to all_reduce."""

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(State(worker.initial(), worker.initial()))
        while await worker.has_work():
            mean = worker.all_reduce(s.anchor, worker.everyone)
            s.anchor.zero_()
            x = await mean
            s.x = worker.descend(x, await worker.gradient(x))
            yield s.x
            s.anchor = s.x.clone()
            s.x.zero_()


class Served(InPlace):
    """A server that changes the centre right after sending it, and serves its workers in turn."""

    synchronous = False

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(State(worker.initial(), worker.initial()))
        [server] = worker.servers
        while await worker.has_work():
            g = await worker.gradient(s.x)
            worker.send(server, "push", (g, 1.0))
            g.zero_()
            answer = await worker.receive(server, "centre", like=(s.x,))
            assert answer is not None
            s.x = answer[0]
            yield s.x
            s.x.mul_(0.999)
        worker.send(server, "push", (s.x, 0.0))
        await worker.leave()

    async def serve(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(State(worker.initial(), torch.zeros(())))
        training = set(range(worker.size))
        while training:
            for source in sorted(training):
                letter = await worker.receive(source, "push", like=(s.x, 0.0))
                assert letter is not None
                g, goes_on = letter
                if not goes_on:
                    training.remove(source)
                    continue
                worker.send(source, "centre", (s.x,))
                s.x.sub_(g.mul_(0.1))
                yield s.x
        await worker.leave()


class Forgetful(InPlace):
    """It asks for a mean, and does not await it."""

    async def step(self, worker: Worker, s: State) -> None:
        s.x = worker.descend(s.x, await worker.gradient(s.x))
        worker.all_reduce(s.x, worker.everyone)


class Counts(torch.nn.Module):
    """A network that puts a new buffer in the place of the old one, and computes with it."""

    passes: torch.Tensor

    def __init__(self, classes: int) -> None:
        super().__init__()
        self.inner = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, classes))
        self.register_buffer("passes", torch.zeros(()))

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        if self.training:
            self.passes = self.passes + 1
        logits: torch.Tensor = self.inner(images) * (1 + 0.1 * self.passes)
        return logits


class BareStep(LocalSteps):
    """A step of plain SGD."""

    async def step(self, worker, s):
        s.x = s.x.sub(await worker.gradient(s.x), alpha=worker.lr)


class BareStepInPlace(LocalSteps):
    async def step(self, worker, s):
        s.x.sub_(await worker.gradient(s.x), alpha=worker.lr)


class Shrinking(SASGD):
    async def step(self, worker, s):
        await super().step(worker, s)
        s.x = s.x.mul(0.99)


class ShrinkingInPlace(SASGD):
    async def step(self, worker, s):
        await super().step(worker, s)
        s.x.mul_(0.99)
