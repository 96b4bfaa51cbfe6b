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

from distsgd.algorithms.compression.encoding import Encoding, in_blocks
from distsgd.algorithms.compression.number_types import as_real, in_type_of, widened
from distsgd.errors import ConfigError

SUITS = Encoding.suits | {"early changes"}
NO_NUMBER = -128
"""The exponent that marks a block with NaN or infinite values."""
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

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        return (as_real(rows).bfloat16().view(torch.uint8),)  # every backend can send uint8

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        return in_type_of(like, sent[0].view(torch.bfloat16))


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
        if self.bits == 4:  # two in a byte, the first in its lower half
            pairs = numbers.view(torch.int16)
            numbers = ((pairs & 15) | ((pairs >> 4) & 240)).to(torch.uint8)
        return numbers[:, : -(-rows.shape[1] * self.bits // 8)], exponent.to(torch.int8)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        numbers, exponent = in_blocks(sent[0], self.block * self.bits // 8), sent[1]
        if self.bits == 4:
            numbers = torch.stack([numbers << 4, numbers & 240], 2).view(torch.int8) >> 4
        blocks = numbers.view(len(numbers), -1, self.block)
        real = as_real(like)
        return in_type_of(like, (blocks * power_of_two(exponent, real)).flatten(1)[:, : real.shape[1]])


def power_of_two(exponent: Tensor, like: Tensor) -> Tensor:
    """Return each block's scale, or NaN for a block that is marked with NO_NUMBER."""
    exponent = exponent.int()
    powers = torch.ldexp(widened(like.new_ones(exponent.shape)), exponent)
    return powers.masked_fill_(exponent.abs() == -NO_NUMBER, torch.nan)[..., None]


@dataclass
class Sign(Encoding):
    """Sends the sign of each value, and their mean magnitude."""

    feedback: bool = True
    block = 8
    share = 1 / 32
    is_coarse = True

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        rows = as_real(rows)
        signs = in_blocks(rows >= 0, 8).view(torch.int64)  # 8 bytes, of which each is 0 or 1
        return (signs * GATHER >> 56).to(torch.uint8), rows.abs().mean(1, keepdim=True)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        packed, size = sent
        signs = (packed.long() * COPIES & ONE_OF_EACH).view(torch.uint8)[:, : as_real(like).shape[1]]
        return in_type_of(like, torch.where(signs.bool(), size, -size))
