"""Send only some entries of a vector. Stich, Cordonnier, Jaggi, NeurIPS 2018, arXiv:1809.07599.

Top-k sends the largest entries and random-k random ones. Error feedback adds the rest to the next vector. All workers
draw the same random indices, so random-k sends no indices and uses a plain all-reduce. Without feedback, it scales the
result by d / k to make it unbiased.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

import torch
from torch import Tensor

from distsgd.algorithms.compression.encoding import Encoding, Memory
from distsgd.algorithms.compression.largest import largest_places
from distsgd.algorithms.compression.number_types import narrowed, plus, widened
from distsgd.algorithms.hashing import hashed_bits
from distsgd.algorithms.worker import Group, Vector, Worker
from distsgd.errors import ConfigError

CPU = torch.device("cpu")
LONG_ROW = 1 << 20  # up to this length, top-k uses torch.topk
FEW_PLACES = 4096  # a CPU draws these sooner than it could launch the kernels


@dataclass
class Sparse(Encoding):
    """The base class of top-k and random-k.

    Args:
        kept: the fraction of the entries that is sent.
    """

    kept: float = 0.1
    feedback: bool = True

    def __post_init__(self) -> None:
        if not 0 < self.kept <= 1:
            raise ConfigError("compression.kept", self.kept, "must be a fraction above 0 and at most 1")

    def count(self, rows: Tensor) -> int:
        return max(1, round(self.kept * rows.shape[1]))


@dataclass
class TopK(Sparse):
    """Sends the entries of the largest magnitude, with their indices.

    Args:
        torch_topk: always search with `torch.topk`. It is slower on long vectors, and chooses others among equal ones.
    """

    torch_topk: bool = field(default=False, repr=False, kw_only=True)

    is_coarse = piecewise = True

    @property
    def share(self) -> float:
        return 2 * self.kept

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        return self._largest(rows)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        numbers, places = sent
        return numbers.new_zeros(len(numbers), like.shape[1]).scatter_(1, places.long(), numbers)

    def take_from(self, rows: Tensor) -> Sequence[Tensor]:
        sent = [*map(self._largest, rows.split(1))]
        for row, (numbers, places) in zip(rows.split(1), sent, strict=True):
            row.scatter_(1, places.long(), numbers - numbers)  # NaN stays
        return [torch.cat(parts) for parts in zip(*sent, strict=True)]

    def part(self, sent: Sequence[Tensor], columns: slice) -> Sequence[Tensor]:
        """A row with fewer entries than the others repeats its last one."""
        numbers, places = sent
        borders = places.new_tensor([[columns.start, columns.stop]] * len(places))
        first, end = torch.searchsorted(places, borders).split(1, 1)
        taken = (first + torch.arange(int((end - first).max()), device=first.device)).clamp_(max=end - 1).clamp_(min=0)
        inside = (places.gather(1, taken) - columns.start).clamp_(0, columns.stop - columns.start - 1)
        return numbers.gather(1, taken).masked_fill_(first == end, 0), inside

    def _largest(self, rows: Tensor) -> tuple[Tensor, Tensor]:
        """Return the entries of each row, and their ascending indices."""
        if self.torch_topk or not rows.is_cpu or rows.is_complex() or rows.shape[1] <= LONG_ROW:
            places = rows.abs().topk(self.count(rows), sorted=False).indices.sort().values
        else:
            places = torch.stack([largest_places(row, self.count(rows)) for row in rows])
        return rows.gather(1, places), places.int()


class OuterTopK(TopK):
    """Top-k on outer gradients only. The synchronous steps of `allreduce_then_diloco` stay uncompressed."""

    skips_gradients = piecewise = True


class RandomK(Sparse):
    """Sends random entries. All workers draw the same indices."""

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
        return random_places(rows.shape[1], self.count(rows), stream, rows.device)

    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        if not isinstance(x, Tensor):  # problem=none has no real vectors
            return await super().mean(worker, x, group, memory)
        x = plus(x, memory.get("vectors"))
        places = self.places(x[None], worker.random("compression", worker.progress))
        received = await worker.all_reduce(x[places], group)
        if self.feedback:
            memory["vectors"] = x.index_fill(0, places, 0)
        else:
            received = narrowed(widened(received) * (len(x) / len(places)), x.dtype)
        return received.new_zeros(len(x)).index_copy_(0, places, received)


def random_places(length: int, number: int, stream: Random, device: torch.device = CPU) -> Tensor:
    """Return ascending random indices, one from each of `number` equal slices. The cost does not grow with `length`.

    All devices get the same indices. A GPU computes many itself, because a CPU would take as long as a gradient.
    """
    seed, are_many = stream.getrandbits(63), number > FEW_PLACES
    counted = torch.arange(number + 1, device=device if are_many else CPU)
    begin = counted * length // number
    if are_many:
        return begin[:-1] + hashed_bits(seed, counted[1:]) % begin.diff()
    draws = torch.rand(number, generator=torch.Generator().manual_seed(seed), dtype=torch.float64, device=CPU)
    return (begin[:-1] + (draws * begin.diff()).long()).to(device, non_blocking=True)
