"""A few of a vector's numbers, and 0 for the others.

Stich, Cordonnier, Jaggi, NeurIPS 2018, arXiv:1809.07599: the largest, or random ones, with what was left out added to
the next vector. Random places are the same on all workers, so that they need not travel, and a mean is a plain one.
Without that memory it is times d / k, and so right on average.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

import torch
from torch import Tensor

from distsgd.algorithms.compression.encoding import Encoding, Memory
from distsgd.algorithms.worker import Group, Vector, Worker


@dataclass
class Sparse(Encoding):
    """Some of the numbers.

    Args:
        kept: share of the numbers that travel.
    """

    kept: float = 0.1
    feedback: bool = True

    def __post_init__(self) -> None:
        if not 0 < self.kept <= 1:
            raise ValueError(f"compression.kept={self.kept}: must be a share above 0 and at most 1")

    def count(self, rows: Tensor) -> int:
        return max(1, round(self.kept * rows.shape[1]))


class TopK(Sparse):
    """Those of the largest size, with their places."""

    is_coarse = True

    @property
    def share(self) -> float:
        return 2 * self.kept

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        places = rows.abs().topk(self.count(rows), sorted=False).indices
        return rows.gather(1, places), places.int()

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        numbers, places = sent
        return numbers.new_zeros(len(numbers), like.shape[1]).scatter_(1, places.long(), numbers)


class RandomK(Sparse):
    """Random ones, whose places all workers know."""

    is_coarse = True

    @property
    def share(self) -> float:
        return self.kept

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        return (rows[:, self.places(rows, stream)],)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        zeros = like.new_zeros(len(sent[0]), like.shape[1])
        return zeros.index_copy_(1, self.places(like, stream), sent[0])

    def places(self, rows: Tensor, stream: Random) -> Tensor:
        return random_places(rows.shape[1], self.count(rows), stream).to(rows.device)

    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        if not isinstance(x, Tensor):  # where only the time is asked for
            return await super().mean(worker, x, group, memory)
        x = x + memory["vectors"] if "vectors" in memory else x
        places = self.places(x[None], worker.random("compression", worker.progress))
        come = await worker.all_reduce(x[places], group)
        if self.feedback:
            memory["vectors"] = x.index_fill(0, places, 0)
        else:
            come = come * (len(x) / len(places))
        return torch.zeros_like(x).index_copy_(0, places, come)


def random_places(length: int, number: int, stream: Random) -> Tensor:
    """So many places of a vector, ascending: one out of each of as many stretches, so that the rest costs nothing."""
    generator = torch.Generator().manual_seed(stream.getrandbits(63))
    begin = torch.arange(number + 1) * length // number
    inside = torch.rand(number, generator=generator, dtype=torch.float64) * begin.diff()
    return begin[:-1] + inside.long()
