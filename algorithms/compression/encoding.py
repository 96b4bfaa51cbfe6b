"""Encode and decode vectors, and average them with compressed messages.

Both runtimes send the tensors that `encode` returns. They count their bytes, or the `share` of a user's encoding.

A mean has two phases, and both are compressed: each worker gathers one slice of all vectors, then sends that slice's
mean to everyone. torchft does the same; with feedback in both phases it is DoubleSqueeze (Tang et al., ICML 2019,
arXiv:1905.05957). A mean in the background cannot start a second phase, so each worker sends its whole vector to all
others, as in Streaming DiLoCo.

Real processes send a long vector in pieces, and encode the next piece while the last ones travel.

With `feedback`, the compression error is added to the next message. torch's DDP hooks do some of this, but only for
gradients and only on real processes.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import ClassVar

import torch
from torch import Tensor

from distsgd.algorithms.compression.coder import CodedPhases, Coder, Phases
from distsgd.algorithms.compression.declared import declare
from distsgd.algorithms.compression.pieces import Kept, Room, Rows, Sliced, cut
from distsgd.algorithms.worker import Group, Handle, Payload, Vector, Worker

Memory = dict[str, Vector]
"""The vectors that a worker keeps from one mean to the next, by name.

Replace them instead of changing them in place: if a worker fails during a mean, the old ones are used again.
"""
Swap = Callable[[], Awaitable[list[Tensor]]]
MESSAGE_PIECE, MESSAGE_PIECES = 1 << 19, 32  # a piece has at least so many values, and a mean at most so many pieces
MOST_ROWS = 16  # in a larger group, pieces grow instead of the messages getting smaller
UNDER_WAY = 1 / 16  # each phase sends ahead until its messages have this share of the vector's size


class Compression(ABC):
    """A way to take means with smaller messages."""

    suits: ClassVar[frozenset[str]] = frozenset({"gradients", "changes", "differences"})
    """The kinds of message that it can compress: see `sends` in `Algorithm`."""
    is_coarse: ClassVar[bool] = False
    """Whether it drops so much that error feedback on gradients works badly with Adam."""
    skips_gradients: ClassVar[bool] = False
    """Whether gradients are sent uncompressed, in a method that also sends parameter changes."""
    sends_to_all: ClassVar[bool] = False
    """Whether a mean has only one phase, in which each worker sends its whole vector to all others."""
    feedback: bool

    @abstractmethod
    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        """Return the mean of x over a group of two or more. All members get the same result."""

    @property
    def works_in_pieces(self) -> bool:
        """Whether its own class says `piecewise = True`. A subclass may have changed what that promises."""
        return bool(vars(type(self)).get("piecewise"))

    async def mean_into(self, worker: Worker, x: Sliced, out: Sliced, group: Group, memory: Memory, room: Room) -> None:
        """Write the mean of x to `out`, which may be x. Workers use this instead of `mean` if it `works_in_pieces`."""
        raise NotImplementedError

    @property
    def replays(self) -> bool:
        """Whether a worker that had no part in a mean can compute it from `room.kept`."""
        return False

    def gain_for(self, senders: int) -> float:
        """Return by how much a method may lengthen a mean, to make up for what is never sent."""
        return 1.0

    def over_senders(self, clears: bool, steady_rounds: float = math.inf) -> Compression:
        """Return a version that averages each value only over the workers that have sent it, if it can tell.

        If it `clears`, a worker shrinks its unsent changes by what the others have already sent of them.
        It spares those that hold more than `steady_rounds` rounds of a steady drift.
        """
        return self

    @property
    def backlog(self) -> int:
        """The number of means for which a usual change waits before it is sent, or 0."""
        return 0

    def drop_stale(self, memory: Memory) -> None:  # noqa: B027 - most errors are still worth sending later
        """Drop what gets stale while a worker trains alone."""

    def regroup(self, memory: Memory) -> None:
        """Drop what no longer holds after a member has left or joined. By default that is everything.

        PowerSGD's errors, for one, are small only in their sum. Without one, the rest would be a false gradient.
        """
        memory.clear()


class Encoding(Compression):
    """A compression that encodes each vector separately. It takes a matrix with one row per message."""

    block: int = 1
    """The number of values that are encoded together."""
    is_blockwise: ClassVar[bool] = False
    """Whether a block's code depends on no other block, so that a message can be encoded in pieces."""

    @property
    @abstractmethod
    def share(self) -> float:
        """The size of a message, as a fraction of the float32 vector."""

    @property
    def declares_size(self) -> bool:
        """Whether `share` is a user's. The built-in encodings pack their bits, and their `share` omits the padding."""
        return not next(each for each in type(self).__mro__ if "share" in vars(each)).__module__.startswith("distsgd.")

    def message(self, sent: Sequence[Tensor], row: int, values: int) -> Payload:
        """Return a row of what `encode` has made of so many values."""
        parts = tuple(each[row] for each in sent)
        if self.declares_size:
            declare(parts, self.share * values * torch.float32.itemsize)
        return parts

    @abstractmethod
    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        """Return tensors whose i-th rows encode row i. `stream` gives the same random numbers on all workers."""

    @abstractmethod
    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        """Return the decoded rows, as long as those of `like`. `stream` repeats the numbers that `encode` got."""

    def part(self, sent: Sequence[Tensor], columns: slice) -> Sequence[Tensor]:
        """Return what `decode` turns into these columns of the rows. A `piecewise` encoding needs this."""
        raise NotImplementedError

    def take_from(self, rows: Tensor) -> Sequence[Tensor]:
        """Encode long rows, and leave the error in them. A `piecewise` encoding needs this or `is_blockwise`."""
        raise NotImplementedError

    def faster(self, phases: CodedPhases) -> Phases:
        """Return an optimized replacement for `phases` with identical results, or `phases` if there is none."""
        return phases

    def regroup(self, memory: Memory) -> None:
        memory.pop("means", None)  # the slices move. What this worker has not sent of its own vector stays

    async def mean(self, worker: Worker, x: Vector, group: Group, memory: Memory) -> Vector:
        if not isinstance(x, Tensor):  # problem=none has no real vectors
            part = x[: math.ceil(self.share * x.numel())]
            await worker.all_reduce(part, group)  # this sends the same number and size of messages
            return x
        await self.mean_into(worker, x, mean := torch.empty_like(x), group, memory, Room())
        return mean

    async def mean_into(self, worker: Worker, x: Sliced, out: Sliced, group: Group, memory: Memory, room: Room) -> None:
        ranks, count = group.ranks, len(group.ranks)
        length = self.fit(memory, len(x), count)
        first, second = Coder(self, worker, x, count, length), Coder(self, worker, x, 1, length)
        for coder, name in ((first, "vectors"), (second, "means")) if self.feedback else ():
            memory[name] = coder.feed_back(memory.get(name), length, room)
        phases = self.faster(CodedPhases(Rows.of(x, count, length), Rows.of(out, count, length), first, second))
        most = (room.most_messages or MESSAGE_PIECES) if room.splits_messages else 1
        pieces, ahead = self._messages(x, count, length, most)

        def send_slices(columns: slice) -> Swap:
            sent, values = phases.slices(columns), columns.stop - columns.start
            return swap(worker, {j: self.message(sent, i, values) for i, j in enumerate(ranks)}, at_once=ahead > 0)

        def send_mean(columns: slice, received: Sequence[Tensor]) -> Swap:
            message = self.message(phases.mean(columns, received), 0, columns.stop - columns.start)
            return swap(worker, dict.fromkeys(ranks, message), at_once=ahead > 0)

        slices_due, means_due = deque[Swap](), deque[Swap]()
        for turn in range(len(pieces) + 2 * ahead):
            if turn < len(pieces):
                slices_due.append(send_slices(pieces[turn]))
            if slices_due and turn >= ahead:
                means_due.append(send_mean(pieces[turn - ahead], await slices_due.popleft()()))
            if turn >= 2 * ahead:
                phases.take(columns := pieces[turn - 2 * ahead], means := await means_due.popleft()())
                if room.kept is not None:
                    room.kept.append((columns, means))
                del means

    @property
    def replays(self) -> bool:
        return self.works_in_pieces and type(self).mean_into is Encoding.mean_into

    def replay(self, worker: Worker, kept: Kept, out: Tensor) -> None:
        """Write the mean whose messages were `kept` to `out`."""
        for columns, means in kept:
            length = self._row_length(len(out), count := len(means[0]))
            coder, rows = Coder(self, worker, out, count, length), Rows.of(out, count, length)
            CodedPhases(rows, rows, coder, coder).take(columns, means)

    def fit(self, memory: Memory, values: int, count: int) -> int:
        """Return the length of each of a vector's `count` slices, and cut the error feedback into such slices."""
        length = self._row_length(values, count)
        if "vectors" in memory and memory["vectors"].shape[-2:] != (count, length):  # the group had another size
            unsent = memory["vectors"].flatten(-2)[..., :values]
            memory["vectors"] = in_blocks(unsent, count * length).unflatten(-1, (count, length))
            self.regroup(memory)
        return length

    def _row_length(self, values: int, count: int) -> int:
        block = self.block if values > 32 * count * self.block else 1  # padding would inflate a short vector
        return -(-values // (count * block)) * block

    def _messages(self, x: Sliced, count: int, length: int, most: int = MESSAGE_PIECES) -> tuple[list[slice], int]:
        """Return the columns of each message, and how many are sent ahead. That must not depend on the device."""
        if most == 1 or not (self.works_in_pieces and self.is_blockwise) or x.dtype.is_complex:
            return [slice(0, length)], 0
        pieces = cut(slice(0, length), max(MESSAGE_PIECE // min(count, MOST_ROWS), length // most), self.block)
        return pieces, min(len(pieces) - 1, math.ceil(most * UNDER_WAY / self.share))


def swap(worker: Worker, messages: Mapping[int, Payload], at_once: bool) -> Swap:
    """Prepare to send each group member its message. The result is all that this worker gets, as rows in group order.

    The messages go in turns, so that no worker receives two at once. With `at_once`, all start now, as one exchange.
    """
    ranks, received = [*messages], {worker.rank: messages[worker.rank]}
    place = ranks.index(worker.rank)
    hops = [(ranks[(place + hop) % len(ranks)], ranks[place - hop]) for hop in range(1, len(ranks))]
    exchanges: Iterable[Handle[dict[int, Payload]]] = (worker.exchange({to: messages[to]}, [j]) for to, j in hops)
    if at_once:
        exchanges = [worker.exchange({to: messages[to] for to, _ in hops}, [j for _, j in hops])]

    async def finish() -> list[Tensor]:
        for exchange in exchanges:
            received.update(await exchange)
        return [torch.stack(parts) for parts in zip(*(received[rank] for rank in ranks), strict=True)]

    return finish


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
