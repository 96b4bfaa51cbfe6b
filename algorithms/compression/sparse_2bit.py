"""Send the largest of every 64 values in one byte: 6 bits for its place, and 2 for its value.

After SparseLoCo (Sarfi et al. 2025, arXiv:2508.15706), which sends the k largest of every 4,096 values with 2 bits.
Taking one from each short group needs no sorting and no code for the indices.

    e <- decay e + x ;  send C(e) to all others ;  e <- e - C(e)

The mean has no second phase, which would drop most of what the first has kept. So the traffic grows with the workers.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random

import torch
from torch import Tensor

from distsgd.algorithms.compression.coder import Coder, Reader
from distsgd.algorithms.compression.encoding import Encoding, Memory, in_blocks
from distsgd.algorithms.compression.number_types import as_real, in_type_of, widened
from distsgd.algorithms.compression.pieces import Kept, Room, Sliced, staged
from distsgd.algorithms.compression.sparse_merging import Sent, clear, faded, senders, summed
from distsgd.algorithms.worker import Group, Payload, Vector, Worker
from distsgd.errors import require

PLACE, IS_LARGE, IS_NEGATIVE = 63, 64, 128  # the bits of a code
CODES, SIZE_BYTES = 128, 4  # so many codes share a small and a large magnitude, each in bfloat16
GPU_PIECES = 11.5  # each takes about 150 kernels. The last is short, because padding it doubles its memory
Messages = Sequence[Sequence[Tensor]]  # one of each member, with one row
Gather = Callable[[Sequence[Tensor]], Awaitable[Messages]]
Merged = Callable[[slice, Sent, Tensor], None]  # sees the messages and the mean of each piece


@dataclass
class Sparse2Bit(Encoding):
    """The module's docstring gives the rule.

    Args:
        one_in: one of so many neighbouring values is sent.
        decay: the fraction of the unsent values that is kept for the next message.
    """

    one_in: int = 64
    decay: float = 0.95
    feedback: bool = True

    suits = frozenset({"changes"})
    piecewise = is_blockwise = sends_to_all = True
    _is_over_senders = _clears = False
    _steady_rounds = math.inf

    def __post_init__(self) -> None:
        fits = isinstance(self.one_in, int) and 1 <= self.one_in <= PLACE + 1
        remedy = "to send less, use a longer period"
        require(fits, "compression.one_in", self.one_in, "must be a whole number from 1 to 64", remedy)
        require(0 <= self.decay <= 1, "compression.decay", self.decay, "must be from 0 to 1")
        self.block = CODES * self.one_in

    @property
    def share(self) -> float:
        return (CODES + SIZE_BYTES) / (4 * self.block)

    def gain_for(self, senders: int) -> float:
        """A step is the sum of the messages. The upper bound, and that two workers need more, were found by trial."""
        if self._is_over_senders:
            return 1.0
        return min(3 if senders == 2 else senders, max(1.0, math.sqrt(self.one_in) / 2))

    def over_senders(self, clears: bool, steady_rounds: float = math.inf) -> Sparse2Bit:
        changed = copy.copy(self)
        changed._is_over_senders, changed._clears = True, clears and self.feedback
        changed._steady_rounds = steady_rounds
        return changed

    @property
    def backlog(self) -> int:
        return self.one_in // 2 if self.feedback else 0

    def drop_stale(self, memory: Memory) -> None:
        memory.pop("vectors", None)

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        groups = in_blocks(as_real(rows).float(), self.one_in).unflatten(1, (-1, self.one_in))
        places = _largest_places(groups)
        values = groups.gather(2, places[..., None])[..., 0]
        sizes = in_blocks(values.abs(), CODES).unflatten(1, (-1, CODES))
        is_there = in_blocks(torch.ones_like(values, dtype=torch.bool), CODES).view_as(sizes)
        is_large = sizes > _mean(sizes, is_there)
        has_zero = (is_there & (sizes == 0)).any(2, keepdim=True)  # weights that nobody changes must not move
        levels = torch.cat([_mean(sizes, is_there & ~is_large & ~has_zero), _mean(sizes, is_large)], 2)
        codes = places + IS_LARGE * is_large.flatten(1)[:, : values.shape[1]] + IS_NEGATIVE * (values < 0)
        return codes.to(torch.uint8), levels.flatten(1).bfloat16().view(torch.uint8)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        places, values = _decoded([sent], divisor=1)
        return in_type_of(like, _cut_to(like, summed(places, values, self.one_in)))

    def part(self, sent: Sequence[Tensor], columns: slice) -> Sequence[Tensor]:
        first, end = columns.start // self.block, -(-columns.stop // self.block)
        return sent[0][:, CODES * first : CODES * end], sent[1][:, SIZE_BYTES * first : SIZE_BYTES * end]

    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        if not isinstance(x, Tensor):  # problem=none has no real vectors
            await _from_all(worker, (x[: math.ceil(self.share * x.numel())],), group)
            return x
        return await super().mean(worker, x, group, memory)

    async def mean_into(self, worker: Worker, x: Sliced, out: Sliced, group: Group, memory: Memory, room: Room) -> None:
        if "vectors" in memory and memory["vectors"].shape != (1, len(x)):  # another compression has saved it
            memory.pop("means", None)
            del memory["vectors"]

        async def gather(sent: Sequence[Tensor]) -> Messages:
            received = await _from_all(worker, tuple(part[0] for part in sent), group)
            return [[part[None] for part in each] for each in received]

        coder, place = Coder(self, worker, x, 1, pieces=GPU_PIECES), group.ranks.index(worker.rank)
        await self.merge(coder, lambda piece: x[piece][None], gather, slice(place, place + 1), out, memory, room)

    async def merge(
        self, coder: Coder, read: Reader, gather: Gather, own: slice, out: Sliced, memory: Memory, room: Room
    ) -> None:
        """Send the rows of the members `own`, and write the mean of all members to `out`."""
        whole = slice(0, len(out))
        staleness: list[Tensor | float] = []  # of each piece

        def with_unsent(changes: Tensor, unsent: Tensor | None) -> Tensor:
            total, shares = faded(changes, unsent, self.decay, self._steady_rounds, self.block)
            staleness.append(shares)
            return total

        if self.feedback:
            add = with_unsent if self._clears else None
            memory["vectors"] = coder.feed_back(memory.get("vectors"), len(out), room, self.decay, add)
        messages = await gather(coder.encoded(read, whole))
        if room.kept is not None:
            room.kept.extend((whole, each) for each in messages)

        def clear_unsent(piece: slice, sent: Sent, mean: Tensor) -> None:
            with self._in_groups(as_real(memory["vectors"][:, piece]), coder.device) as unsent:
                clear(unsent, staleness.pop(0), sent, mean, own, CODES)

        self._merge(messages, coder, out, clear_unsent if self._clears else None)

    @property
    def replays(self) -> bool:
        return self.works_in_pieces and type(self).mean_into is Sparse2Bit.mean_into

    def replay(self, worker: Worker, kept: Kept, out: Tensor) -> None:
        self._merge([each for _, each in kept], Coder(self, worker, out, 1, pieces=GPU_PIECES), out, None)

    def _merge(self, messages: Messages, coder: Coder, out: Sliced, merged: Merged | None) -> None:
        whole = slice(0, len(out))
        like = torch.empty((), dtype=coder.dtype, device=coder.device).expand(1, len(out))  # it holds no memory
        for piece in coder.cut(whole):
            parts = [each if piece == whole else self.part(each, piece) for each in messages]
            places, values = _decoded(parts, divisor=1 if self._is_over_senders else len(parts))
            if self._is_over_senders:
                sent = Sent(places, values, senders(places, values, self.one_in))
                values /= sent.counts.clamp(min=1)
            mean = summed(places, values, self.one_in)
            if merged is not None:
                merged(piece, sent, mean)
            out[piece] = in_type_of(like, _cut_to(like[:, piece], mean))[0]
            del mean  # before the next one is made

    @contextmanager
    def _in_groups(self, rows: Tensor, device: torch.device) -> Iterator[Tensor]:
        """Lend the rows as (rows, groups, one_in) on the device, and keep their changes."""
        padded = in_blocks(staged(rows, device), self.one_in)
        yield padded.unflatten(1, (-1, self.one_in))
        if padded is not rows:
            rows.copy_(padded[:, : rows.shape[1]])


def _decoded(messages: Messages, divisor: int) -> tuple[Tensor, Tensor]:
    """Return the places and the divided values, both as (messages, rows, groups, 1)."""
    codes, levels = (torch.stack(parts) for parts in zip(*messages, strict=True))
    levels = widened(levels.view(torch.bfloat16)).unflatten(2, (-1, 2)) / divisor
    kinds = in_blocks(codes >> 6, CODES).unflatten(2, (-1, CODES)).long()
    values = torch.cat([levels, -levels], 3).gather(3, kinds).flatten(2)[..., : codes.shape[2]]
    return (codes & PLACE).long()[..., None], values[..., None]


def _cut_to(like: Tensor, groups: Tensor) -> Tensor:
    """Join the groups to real rows, without the padding of the last group."""
    return groups.flatten(1)[:, : like.shape[1] * (1 + like.is_complex())]


def _largest_places(groups: Tensor) -> Tensor:
    """Return the place of each group's largest magnitude, or of a NaN.

    Magnitudes are ordered like their bits, so the last 6 bits can carry the place through a maximum.
    """
    places = torch.arange(groups.shape[2], dtype=torch.int32, device=groups.device)
    keys = (groups.view(torch.int32) & 0x7FFFFFFF - PLACE).bitwise_or_(places)
    return (keys.amax(2) & PLACE).long()


def _mean(sizes: Tensor, counts: Tensor) -> Tensor:
    return (sizes * counts).sum(2, keepdim=True) / counts.sum(2, keepdim=True).clamp_(min=1)


async def _from_all(worker: Worker, own: Payload, group: Group) -> list[Payload]:
    place = group.ranks.index(worker.rank)
    others = [*group.ranks[place + 1 :], *group.ranks[:place]]  # so that each sends to another worker first
    received = {worker.rank: own} | await worker.exchange(dict.fromkeys(others, own), others)
    return [received[rank] for rank in group.ranks]
