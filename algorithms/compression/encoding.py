"""What makes vectors smaller for messages, and back; and the mean of vectors that travel so.

Both runtimes send, and charge for, just what `encode` returns. A mean is taken in the two halves of an all-reduce, each
of them compressed: a worker gathers its part of all vectors, and sends that part's mean to all (as torchft does; with
feedback in both halves DoubleSqueeze, Tang et al., ICML 2019, arXiv:1905.05957). One that is awaited steps later has no
second half, which nobody would begin: each worker sends its whole vector to all others, as in Streaming DiLoCo.

With `feedback`, what a message has left out is added to the next one. torch's hooks for DDP do some of this, for
gradients alone and on real processes alone.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import ClassVar

import torch
from torch import Tensor

from distsgd.algorithms.worker import Group, Payload, Vector, Worker

Memory = dict[str, Vector]
"""What a worker keeps from one mean to the next, by name."""


class Compression(ABC):
    """A way to take means with smaller messages."""

    suits: ClassVar[frozenset[str]] = frozenset({"gradients", "changes", "differences"})
    """What it may be used for: see `Algorithm.sends`."""
    feedback: bool

    @abstractmethod
    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        """The mean of x over a group of several, the same for all of its members."""


class Encoding(Compression):
    """One that makes each vector smaller by itself: the rows of a matrix, of which each becomes a message."""

    block: int = 1
    """How many numbers it takes together."""

    @property
    @abstractmethod
    def share(self) -> float:
        """How many bytes are left of each of a float32 vector, nearly."""

    @abstractmethod
    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        """What travels of each row, in the rows of one tensor or more.

        Args:
            stream: random numbers that all workers have alike.
        """

    @abstractmethod
    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        """The rows again, each as long as those of `like`. The stream is as it was for `encode`."""

    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        ranks, k = group.ranks, worker.progress
        if not isinstance(x, Tensor):  # where only the time is asked for
            part = x[: math.ceil(self.share * x.numel())]
            await worker.all_reduce(part, group)  # whose messages are as many and as large
            return x

        def encoded(rows: Tensor, half: str) -> tuple[Tensor, ...]:
            if not self.feedback:
                return self.encode(rows, worker.random("compression", k))
            rows = rows + memory[half] if half in memory else rows
            sent = self.encode(rows, worker.random("compression", k))
            memory[half] = rows - self.decode(sent, rows, worker.random("compression", k))
            return sent

        block = self.block if len(x) > 32 * len(ranks) * self.block else 1  # of little, what fills a block up is much
        rows = in_blocks(x, len(ranks) * block).view(len(ranks), -1)
        sent = encoded(rows, "vectors")
        come = await swapped(worker, {j: tuple(each[i] for each in sent) for i, j in enumerate(ranks)})
        own = self.decode(come, rows, worker.random("compression", k)).mean(0, keepdim=True)
        sent = encoded(own, "means")
        come = await swapped(worker, dict.fromkeys(ranks, tuple(each[0] for each in sent)))
        return self.decode(come, rows, worker.random("compression", k)).flatten()[: len(x)]


async def swapped(worker: Worker, messages: Mapping[int, Payload]) -> list[Tensor]:
    """Send each of a group its message; what has come from each, and what stays here, as rows in the group's order."""
    ranks, come = [*messages], {worker.rank: messages[worker.rank]}
    place = ranks.index(worker.rank)
    for hop in range(1, len(ranks)):  # one after the other, so that never two send to one
        to, source = ranks[(place + hop) % len(ranks)], ranks[place - hop]
        come |= await worker.exchange({to: messages[to]}, [source])
    return [torch.stack(parts) for parts in zip(*(come[rank] for rank in messages), strict=True)]


def in_blocks(x: Tensor, length: int) -> Tensor:
    """X with as many zeros at the end of its last dimension as make that a multiple of the length."""
    missing = -x.shape[-1] % length
    return torch.nn.functional.pad(x, (0, missing)) if missing else x


@dataclass
class Nothing(Encoding):
    """Leaves vectors as they are."""

    feedback: bool = False
    share = 1.0

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        return (rows,)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        return sent[0]
