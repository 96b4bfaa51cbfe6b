"""Applies an encoding and its error feedback to long rows, a piece at a time."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import NamedTuple, Protocol

import torch
from torch import Tensor

from distsgd.algorithms.compression.number_types import plus
from distsgd.algorithms.compression.pieces import Room, Rows, Sliced, pieces_on, staged
from distsgd.algorithms.worker import Worker

Reader = Callable[[slice], Tensor]  # returns some columns of a matrix
Adder = Callable[[Tensor, Tensor | None], Tensor]  # adds the error of earlier messages to such columns
GPU_PIECES = 16  # each takes about 100 kernels, and up to three times its size in memory


class Codec(Protocol):
    """What a `Coder` needs of an `Encoding`, which documents it."""

    block: int

    @property
    def is_blockwise(self) -> bool: ...
    @property
    def works_in_pieces(self) -> bool: ...
    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]: ...
    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor: ...
    def part(self, sent: Sequence[Tensor], columns: slice) -> Sequence[Tensor]: ...
    def take_from(self, rows: Tensor) -> Sequence[Tensor]: ...


class Coder:
    """Encodes and decodes `count` rows with the type and device of `like`, a piece at a time if the encoding can.

    The rows have the given `length`. By default, they are as long as `like` together. A GPU takes them in `pieces`.
    """

    def __init__(
        self, encoding: Codec, worker: Worker, like: Sliced, count: int, length: int = 0, pieces: float = GPU_PIECES
    ) -> None:
        self.encoding, self.dtype, self.device, self.count = encoding, like.dtype, like.device, count
        self._like, self._stream = like, partial(worker.random, "compression", worker.progress)
        self._on_gpu = math.ceil((length or len(like) / count) / pieces)
        self._old: Tensor | None = None  # the error of the last message
        self._new: Tensor | None = None
        self._add: Adder = plus

    def feed_back(
        self, old: Tensor | None, length: int, room: Room, decay: float = 1, add: Adder | None = None
    ) -> Tensor:
        """Add `decay` times an earlier error to the rows. Return the tensor that gets the new error.

        If `add` is given, it adds the error instead. It is called once for each piece, in their order.
        """
        self._add = add or partial(plus, decay=decay)
        self._old, self._new = old, room.instead_of(None if room.may_retry else old, (self.count, length), self._like)
        return self._new

    def cut(self, columns: slice) -> list[slice]:
        if not self.encoding.works_in_pieces or self.dtype.is_complex:
            return [columns]
        return pieces_on(self.device, columns, self.count, self.encoding.block, self._on_gpu)

    def encoded(self, read: Reader, columns: slice) -> Sequence[Tensor]:
        """Return the message for some columns of the rows."""
        pieces = self.cut(columns)
        if len(pieces) == 1:
            return self._encoded_piece(read, columns)
        if self.encoding.is_blockwise:
            return [torch.cat(parts, 1) for parts in zip(*map(partial(self._encoded_piece, read), pieces), strict=True)]
        shape = self.count, columns.stop
        rows = torch.empty(shape, dtype=self.dtype, device=self.device) if self._new is None else self._new
        for piece in pieces:
            rows[:, piece] = self._with_error(read, piece)
        return [staged(each, self.device) for each in self.encoding.take_from(rows)]

    def decoded(self, sent: Sequence[Tensor], columns: slice, piece: slice) -> Tensor:
        """Return a piece of the columns that were sent."""
        if piece != columns:
            sent = self.encoding.part(sent, slice(piece.start - columns.start, piece.stop - columns.start))
        like = torch.empty((), dtype=self.dtype, device=sent[0].device).expand(len(sent[0]), piece.stop - piece.start)
        return self.encoding.decode(sent, like, self._stream())

    def _with_error(self, read: Reader, piece: slice) -> Tensor:
        return self._add(read(piece), None if self._old is None else staged(self._old[:, piece], self.device))

    def _encoded_piece(self, read: Reader, piece: slice) -> Sequence[Tensor]:
        rows = self._with_error(read, piece)
        sent = self.encoding.encode(rows, self._stream())
        if self._new is not None:
            decoded, error = self.encoding.decode(sent, rows, self._stream()), self._new[:, piece]
            if error.device == rows.device:  # this saves a pass
                torch.sub(rows, decoded, out=error)
            else:
                error.copy_(rows - decoded)
        return sent


class Phases(Protocol):
    """What a worker computes in a compressed mean. Its vector is a matrix, with one row for each member."""

    def slices(self, columns: slice) -> Sequence[Tensor]:
        """Encode these columns of all rows."""

    def mean(self, columns: slice, received: Sequence[Tensor]) -> Sequence[Tensor]:
        """Encode the mean of the rows that the members have sent to this worker."""

    def take(self, columns: slice, received: Sequence[Tensor]) -> None:
        """Decode the members' means into the result."""


class CodedPhases(NamedTuple):
    """The `Phases` of any encoding."""

    rows: Rows
    means: Rows
    first: Coder
    second: Coder

    def slices(self, columns: slice) -> Sequence[Tensor]:
        return self.first.encoded(self.rows.read, columns)

    def mean(self, columns: slice, received: Sequence[Tensor]) -> Sequence[Tensor]:
        decoded = partial(self.first.decoded, received, columns)
        return self.second.encoded(lambda some: decoded(some).mean(0, keepdim=True), columns)

    def take(self, columns: slice, received: Sequence[Tensor]) -> None:
        for some in self.first.cut(columns):
            self.means.write(some, self.first.decoded(received, columns, some))
