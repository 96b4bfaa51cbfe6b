"""How int8 and int4 are sent: one or two integers in a byte, and the exponent of each block's scale."""

from __future__ import annotations

import torch
from torch import Tensor

from distsgd.algorithms.compression.number_types import widened

NO_NUMBER = -128
"""The exponent that marks a block with NaN or infinite values."""
UPPER_HALVES = 0xF0F0 - (1 << 16)
"""A mask for the upper halves of two bytes, as a signed integer."""


def power_of_two(exponent: Tensor, like: Tensor) -> Tensor:
    """Return each block's scale, or NaN for a block that is marked with NO_NUMBER."""
    exponent = exponent.int()
    powers = torch.ldexp(widened(like.new_ones(exponent.shape)), exponent)
    return powers.masked_fill_(exponent.abs() == -NO_NUMBER, torch.nan)[..., None]


def pack(numbers: Tensor, bits: int) -> Tensor:
    """With 4 bits, put two numbers into a byte, the first into its lower half. This overwrites `numbers`."""
    if bits == 8:
        return numbers
    pairs = numbers.view(torch.int16).bitwise_and_(0x0F0F)
    return pairs.bitwise_or_(pairs >> 4).to(torch.uint8)


def unpack(numbers: Tensor, scales: Tensor, bits: int) -> tuple[Tensor, Tensor]:
    """Return one number per byte, and their scales. 4 bits move to the top of a byte, which multiplies them by 16."""
    if bits == 8:
        return numbers, scales
    pairs = numbers.to(torch.int16).mul_(16)
    return pairs.bitwise_or_(pairs * 16).bitwise_and_(UPPER_HALVES).view(torch.int8), scales / 16
