"""The phases of a long float32 mean with int8 or int4 on a CPU. They give the bits of `Quantized.encode` and `decode`.

Those take 1.5 times as long, because they copy more. Here each piece stays in the cache from reading to rounding, and
its scales come from tables.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from distsgd.algorithms.compression.integers import NO_NUMBER, pack, power_of_two, unpack
from distsgd.algorithms.compression.pieces import Rows, pieces_on

MANTISSA_BITS = 23


@dataclass
class IntegerPhases:
    """`coder.Phases` documents the methods. The rows must consist of whole blocks."""

    rows: Rows
    means: Rows
    bits: int
    block: int

    def __post_init__(self) -> None:
        self._device = self.rows.x.device
        # A scale is the next power of two from size / largest. This table lists its exponent, by the exponent bits of
        # the float just below that quotient. The last three entries are for infinity, NaN and 0.
        exponents = [*range(-126, 127), 126, NO_NUMBER, NO_NUMBER, 0]
        self._exponents = torch.tensor(exponents, dtype=torch.int8, device=self._device)
        self._like = self._exponents.new_empty(0, dtype=torch.float32)
        self._factors = power_of_two(-self._exponents.int(), self._like)
        self._values, self._work = _Buffer(self._like), _Buffer(self._like)

    def slices(self, columns: slice) -> Sequence[Tensor]:
        count, pieces = len(self.rows.places), self._cut(columns, 1)
        spares = [(each, self._values.shaped((each.stop - each.start,))) for each in pieces]
        return self._encoded((self.rows.of_row(row, *each) for row in range(count) for each in spares), count, columns)

    def mean(self, columns: slice, received: Sequence[Tensor]) -> Sequence[Tensor]:
        decoded = self._decoded(*self._opened(received), self._cut(columns, len(self.rows.places)))
        return self._encoded(map(_mean_of, decoded), 1, columns)

    def take(self, columns: slice, received: Sequence[Tensor]) -> None:
        pieces = self._cut(columns, 1)
        for row, (numbers, scales) in enumerate(zip(*self._opened(received), strict=True)):
            for piece, values in zip(pieces, self._decoded(numbers, scales, pieces), strict=True):
                self.means.set_row(row, piece, values)

    def _cut(self, columns: slice, rows: int) -> list[slice]:
        return pieces_on(self._device, columns, 2 * rows, self.block)

    def _encoded(self, pieces: Iterable[Tensor], count: int, columns: slice) -> Sequence[Tensor]:
        numbers = self._exponents.new_empty(count * (columns.stop - columns.start) // self.block, self.block)
        largest, fields, end = self._like.new_tensor(2 ** (self.bits - 1) - 1), [], 0
        for piece in pieces:
            blocks = piece.reshape(-1, self.block)
            work, start, end = torch.abs(blocks, out=self._work.shaped(blocks.shape)), end, end + blocks.shape[0]
            size = work.view(torch.int32).amax(1, keepdim=True)  # positive floats are ordered like their bits
            size.view(torch.float32).div_(largest)
            fields.append(field := (size.long() - 1) >> MANTISSA_BITS)
            numbers[start:end] = torch.mul(blocks, self._factors.take(field), out=work).round_()
        return pack(numbers.view(count, -1), self.bits), self._exponents.take(torch.cat(fields).view(count, -1))

    def _opened(self, message: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        numbers, scales = unpack(message[0], power_of_two(message[1], self._like), self.bits)
        return numbers.view(len(numbers), -1, self.block), scales

    def _decoded(self, numbers: Tensor, scales: Tensor, pieces: Sequence[slice]) -> Iterator[Tensor]:
        blocks = [(each.stop - each.start) // self.block for each in pieces]
        for some, scale in zip(numbers.split_with_sizes(blocks, -2), scales.split_with_sizes(blocks, -2), strict=True):
            yield self._values.shaped(some.shape).copy_(some).mul_(scale).flatten(-2)


class _Buffer:
    """The same memory for every piece. New tensors would often lie outside the cache."""

    def __init__(self, like: Tensor) -> None:
        self._memory = like.new_empty(0)
        self._views: dict[tuple[int, ...], Tensor] = {}

    def shaped(self, shape: tuple[int, ...]) -> Tensor:
        if shape not in self._views:
            if math.prod(shape) > len(self._memory):
                self._memory, self._views = self._memory.new_empty(math.prod(shape)), {}
            self._views[shape] = self._memory[: math.prod(shape)].view(shape)
        return self._views[shape]


def _mean_of(rows: Tensor) -> Tensor:
    return rows[0].add_(rows[1]).mul_(0.5) if rows.shape[0] == 2 else rows.mean(0)
