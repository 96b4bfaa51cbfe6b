"""Encode and decode vectors, and average them with compressed messages.

Both runtimes send and count exactly the bytes that `encode` returns. A mean has two phases, and both are compressed:
each worker gathers one slice of all vectors, then sends that slice's mean to everyone. torchft does the same; with
feedback in both phases it is DoubleSqueeze (Tang et al., ICML 2019, arXiv:1905.05957). A mean in the background cannot
start a second phase, so each worker sends its whole vector to all others, as in Streaming DiLoCo.

With `feedback`, the compression error is added to the next message. torch's DDP hooks do some of this, but only for
gradients and only on real processes.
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

from distsgd.algorithms.compression.number_types import plus
from distsgd.algorithms.worker import Group, Payload, Vector, Worker

Memory = dict[str, Vector]
"""The vectors that a worker keeps from one mean to the next, by name.

Replace them instead of changing them in place: if a worker fails during a mean, the old ones are used again.
"""


class Compression(ABC):
    """A way to take means with smaller messages."""

    suits: ClassVar[frozenset[str]] = frozenset({"gradients", "changes", "differences"})
    """The kinds of message that it can compress: see `sends` in `Algorithm`."""
    is_coarse: ClassVar[bool] = False
    """Whether it drops so much that error feedback on gradients works badly with Adam."""
    skips_gradients: ClassVar[bool] = False
    """Whether gradients are sent uncompressed, in a method that also sends parameter changes."""
    feedback: bool

    @abstractmethod
    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        """Return the mean of x over a group of two or more. All members get the same result."""

    def regroup(self, memory: Memory) -> None:
        """Drop what no longer holds after a member has left or joined. By default that is everything.

        PowerSGD's errors, for one, are small only in their sum. Without one, the rest would be a false gradient.
        """
        memory.clear()


class Encoding(Compression):
    """A compression that encodes each vector separately. It takes a matrix with one row per message."""

    block: int = 1
    """The number of values that are encoded together."""

    @property
    @abstractmethod
    def share(self) -> float:
        """The approximate size of a message, as a fraction of the float32 vector."""

    @abstractmethod
    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        """Return tensors whose i-th rows encode row i. `stream` gives the same random numbers on all workers."""

    @abstractmethod
    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        """Return the decoded rows, as long as those of `like`. `stream` repeats the numbers that `encode` got."""

    def regroup(self, memory: Memory) -> None:
        memory.pop("means", None)  # the slices move. What this worker has not sent of its own vector stays

    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        ranks, k = group.ranks, worker.progress
        if not isinstance(x, Tensor):  # problem=none has no real vectors
            part = x[: math.ceil(self.share * x.numel())]
            await worker.all_reduce(part, group)  # this sends the same number and size of messages
            return x

        def encoded(rows: Tensor, half: str) -> tuple[Tensor, ...]:
            if not self.feedback:
                return self.encode(rows, worker.random("compression", k))
            rows = plus(rows, memory.get(half))
            sent = self.encode(rows, worker.random("compression", k))
            memory[half] = rows - self.decode(sent, rows, worker.random("compression", k))
            return sent

        block = self.block if len(x) > 32 * len(ranks) * self.block else 1  # padding would inflate a short vector
        rows = in_blocks(x, len(ranks) * block).view(len(ranks), -1)
        if memory.get("vectors", rows).shape != rows.shape:  # the group had another size
            memory["vectors"] = in_blocks(memory["vectors"].flatten()[: len(x)], rows.numel()).view_as(rows)
            self.regroup(memory)
        sent = encoded(rows, "vectors")
        received = await swapped(worker, {j: tuple(each[i] for each in sent) for i, j in enumerate(ranks)})
        own = self.decode(received, rows, worker.random("compression", k)).mean(0, keepdim=True)
        sent = encoded(own, "means")
        received = await swapped(worker, dict.fromkeys(ranks, tuple(each[0] for each in sent)))
        return self.decode(received, rows, worker.random("compression", k)).flatten()[: len(x)]


async def swapped(worker: Worker, messages: Mapping[int, Payload]) -> list[Tensor]:
    """Send each group member its message. Return the received ones and the worker's own, as rows in group order."""
    ranks, received = [*messages], {worker.rank: messages[worker.rank]}
    place = ranks.index(worker.rank)
    for hop in range(1, len(ranks)):  # in turns, so that no worker receives two messages at once
        to, source = ranks[(place + hop) % len(ranks)], ranks[place - hop]
        received |= await worker.exchange({to: messages[to]}, [source])
    return [torch.stack(parts) for parts in zip(*(received[rank] for rank in messages), strict=True)]


def in_blocks(x: Tensor, length: int) -> Tensor:
    """Pad the last dimension of x with zeros to a multiple of `length`."""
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
