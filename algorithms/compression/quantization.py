"""Send fewer bits per value: bfloat16, 8-bit or 4-bit integers, or only signs.

Integers follow QSGD (Alistarh et al., NeurIPS 2017, arXiv:1610.02132), but in blocks and rounded to nearest, as in
torchft. Signs follow EF-SignSGD (Karimireddy et al., ICML 2019, arXiv:1901.09847).
A complex number counts as two real ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

import torch
from torch import Tensor

from distsgd.algorithms.compression.coder import CodedPhases, Phases
from distsgd.algorithms.compression.encoding import Encoding, in_blocks
from distsgd.algorithms.compression.integer_phases import IntegerPhases
from distsgd.algorithms.compression.integers import NO_NUMBER, pack, power_of_two, unpack
from distsgd.algorithms.compression.number_types import as_real, in_type_of, widened
from distsgd.algorithms.compression.pieces import pieces_on
from distsgd.errors import ConfigError

SUITS = Encoding.suits | {"early changes", "early gradients"}
GATHER = sum(1 << 56 - 7 * i for i in range(8))
"""Multiplying by this packs the lowest bits of 8 bytes into the highest byte."""
COPIES = sum(1 << 8 * i for i in range(8))
"""Multiplying by this copies a byte into all 8 bytes."""
ONE_OF_EACH = sum(1 << 9 * i for i in range(7)) - (1 << 63)
"""A mask for bit i of byte i, as a signed integer."""


@dataclass
class BFloat16(Encoding):
    """The upper half of each float32, rounded."""

    suits = SUITS
    feedback: bool = False
    share = 0.5
    piecewise = is_blockwise = True

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        return (as_real(rows).bfloat16().view(torch.uint8),)  # every backend can send uint8

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        return in_type_of(like, sent[0].view(torch.bfloat16))

    def part(self, sent: Sequence[Tensor], columns: slice) -> Sequence[Tensor]:
        return (sent[0][:, 2 * columns.start : 2 * columns.stop],)


@dataclass
class Quantized(Encoding):
    """Sends integers, with one scale per block of values.

    The scales are powers of two, so small integers are sent exactly.

    Args:
        bits: 8 or 4.
        block: numbers that share a scale.
    """

    suits = SUITS
    bits: int = 8
    block: int = 256
    feedback: bool = False

    piecewise = is_blockwise = True

    def __post_init__(self) -> None:
        if self.bits not in (4, 8):
            raise ConfigError("compression.bits", self.bits, "must be 4 or 8")
        if self.block < 2 or self.block % 2:
            raise ConfigError("compression.block", self.block, "must be even, e.g. 256")

    @property
    def share(self) -> float:
        return self.bits / 32 + 1 / (4 * self.block)

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        rows = widened(as_real(rows))  # float16 cannot hold the scales of small values
        largest = 2 ** (self.bits - 1) - 1
        blocks = in_blocks(rows, self.block).view(len(rows), -1, self.block)
        size = torch.maximum(blocks.amax(2), -blocks.amin(2))
        fraction, exponent = torch.frexp(size / largest)
        exponent = (exponent - (fraction == 0.5).int()).clamp_(-126, 126).masked_fill_(~size.isfinite(), NO_NUMBER)
        numbers = (blocks * power_of_two(-exponent, rows)).round_().to(torch.int8).flatten(1)
        return pack(numbers, self.bits)[:, : -(-rows.shape[1] * self.bits // 8)], exponent.to(torch.int8)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        numbers, exponent = in_blocks(sent[0], self.block * self.bits // 8), sent[1]
        real = as_real(like)
        numbers, scales = unpack(numbers, power_of_two(exponent, real), self.bits)
        blocks = numbers.view(len(numbers), -1, self.block).to(scales.dtype).mul_(scales)
        return in_type_of(like, blocks.flatten(1)[:, : real.shape[1]])

    def part(self, sent: Sequence[Tensor], columns: slice) -> Sequence[Tensor]:
        return _codes(sent[0], columns, 8 // self.bits), _codes(sent[1], columns, self.block)

    def faster(self, phases: CodedPhases) -> Phases:
        x, length = phases.rows.x, phases.rows.length
        fits = (x.device.type, x.dtype) == ("cpu", torch.float32) and not self.feedback and length % self.block == 0
        is_long = len(phases.first.cut(slice(0, length))) > 1  # never for a subclass, which may encode differently
        return IntegerPhases(phases.rows, phases.means, self.bits, self.block) if fits and is_long else phases


def _codes(sent: Tensor, columns: slice, each: int) -> Tensor:
    """Return the codes of some columns, if `each` of them share one."""
    return sent[:, columns.start // each : -(-columns.stop // each)]


@dataclass
class Sign(Encoding):
    """Sends the sign of each value, and their mean magnitude."""

    feedback: bool = True
    block = 8
    share = 1 / 32
    is_coarse = piecewise = True

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        rows = as_real(rows)
        return _packed_signs(rows), rows.abs().mean(1, keepdim=True)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        packed, size = sent
        return in_type_of(like, _unpacked_signs(packed, as_real(like).shape[1]).to(size.dtype).mul_(size))

    def part(self, sent: Sequence[Tensor], columns: slice) -> Sequence[Tensor]:
        return _codes(sent[0], columns, 8), sent[1]

    def take_from(self, rows: Tensor) -> Sequence[Tensor]:
        pieces = [rows[:, piece] for piece in pieces_on(rows.device, slice(0, rows.shape[1]), len(rows))]
        packed = [*map(_packed_signs, pieces)]
        size = rows.abs_().mean(1, keepdim=True)
        for piece, signs in zip(pieces, packed, strict=True):
            piece.sub_(size).mul_(_unpacked_signs(signs, piece.shape[1]).to(size.dtype))
        return torch.cat(packed, 1), size


def _packed_signs(rows: Tensor) -> Tensor:
    signs = in_blocks(rows >= 0, 8).view(torch.int64)  # 8 bytes, of which each is 0 or 1
    return (signs * GATHER >> 56).to(torch.uint8)


def _unpacked_signs(packed: Tensor, length: int) -> Tensor:
    """Return rows of 1 and -1."""
    bits = (packed.long() * COPIES & ONE_OF_EACH).view(torch.uint8).clamp_(max=1)
    return bits.view(torch.int8).mul_(2).sub_(1)[:, :length]
