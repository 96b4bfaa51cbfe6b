"""Algorithms that measure the links: they train nothing and wait for one operation after each gradient.

The operation is awaited at once, so the last worker to arrive waits exactly as long as the operation takes.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Any, ClassVar, Literal

import torch

from distsgd.algorithms.worker import Handle, Vector, Worker


@dataclass
class Probe(ABC):
    length: int = 1  # elements in the vector that is sent
    topology: ClassVar[Literal["none"]] = "none"

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        x, part = worker.initial(), torch.zeros(self.length)
        while await worker.has_work():
            await worker.gradient(x)
            await self.operation(worker, part)
            yield x

    @abstractmethod
    def operation(self, worker: Worker, part: Vector) -> Handle[Any]: ...


class Exchanges(Probe):
    """Sends the vector to the next worker on a ring."""

    def operation(self, worker: Worker, part: Vector) -> Handle[Any]:
        return worker.exchange({(worker.rank + 1) % worker.size: (part,)}, [(worker.rank - 1) % worker.size])


class Reductions(Probe):
    """Averages the vector over all workers."""

    def operation(self, worker: Worker, part: Vector) -> Handle[Any]:
        return worker.all_reduce(part, worker.everyone)
