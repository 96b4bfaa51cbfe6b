"""Rotate each block of values at random, and round it to 2, 3, 4 or 8 bits.

Random signs and a Hadamard matrix make a block's values nearly normal, however unequal they were. Equal intervals then
round them well. The rotation follows SDP4Bit (Jia et al., NeurIPS 2024) and EDEN (Vargaftik et al., ICML 2022).

Both rotations add up small whole numbers, which is exact in any order. So all devices decode a message to the same
bits, and a message does not depend on the pieces in which it was made.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from random import Random

import torch
from torch import Tensor

from distsgd.algorithms.compression.encoding import Encoding, in_blocks
from distsgd.algorithms.compression.number_types import as_real, in_type_of, widened
from distsgd.algorithms.compression.quantization import SUITS
from distsgd.errors import require

BLOCK = 128
INTERVALS = {2: 0.996, 3: 0.586, 4: 0.335, 8: 0.031}
"""By bits: the width that rounds a standard normal value with the least squared error."""
PLANES = {2: (2,), 3: (2, 1), 4: (4,), 8: (8,)}
"""By bits: the parts of a number that are packed separately, so that each fills whole bytes."""
FINE = 2**16
"""A block's largest value, before it is rotated. A sum of 128 such values is exact in float32."""


@dataclass
class Rotated(Encoding):
    """An encoding that rotates blocks of 128 values, and sends integers with one scale for each block.

    Args:
        bits: 2, 3, 4 or 8.
    """

    suits = SUITS
    bits: int = 4
    feedback: bool = True

    block = BLOCK
    piecewise = is_blockwise = True

    def __post_init__(self) -> None:
        require(self.bits in tuple(INTERVALS), "compression.bits", self.bits, "must be 2, 3, 4 or 8")

    @property
    def share(self) -> float:
        return (self.bits + 16 / BLOCK) / 32

    def encode(self, rows: Tensor, stream: Random) -> tuple[Tensor, ...]:
        blocks = in_blocks(widened(as_real(rows)), BLOCK).reshape(len(rows), -1, BLOCK)
        largest = blocks.abs().amax(2, keepdim=True).clamp_(min=torch.finfo(blocks.dtype).tiny * FINE)
        rotated = (blocks * (FINE / largest)).round_().float() @ _rotation(stream, rows.device)
        width = torch.linalg.vector_norm(rotated, dim=2, keepdim=True).mul_(INTERVALS[self.bits] / BLOCK**0.5)
        levels = rotated.div_(width.clamp(min=1)).add_(2 ** (self.bits - 1)).clamp_(0, 2**self.bits - 1)
        scales = (width * (largest / (2 * BLOCK * FINE))).bfloat16()
        return _packed(levels.to(torch.uint8), self.bits).flatten(1), scales.flatten(1).view(torch.uint8)

    def decode(self, sent: Sequence[Tensor], like: Tensor, stream: Random) -> Tensor:
        packed, scales = sent
        levels = _unpacked(packed.reshape(len(packed), -1, BLOCK * self.bits // 8), self.bits)
        middles = levels.float().mul_(2).sub_(2**self.bits - 1)  # in halves of an interval
        blocks = (middles @ _rotation(stream, packed.device).T).mul_(scales.view(torch.bfloat16)[..., None].float())
        return in_type_of(like, blocks.flatten(1)[:, : as_real(like).shape[1]])

    def part(self, sent: Sequence[Tensor], columns: slice) -> Sequence[Tensor]:
        first = columns.start // BLOCK
        end = -(-columns.stop // BLOCK)
        sizes = BLOCK * self.bits // 8, 2
        return [each[:, first * size : end * size] for each, size in zip(sent, sizes, strict=True)]


def _rotation(stream: Random, device: torch.device) -> Tensor:
    """Return a Hadamard matrix whose rows have random signs."""
    hadamard, signs = _tables(device)
    first = stream.randrange(len(signs) - BLOCK)
    return signs[first : first + BLOCK] * hadamard


@cache
def _tables(device: torch.device) -> tuple[Tensor, Tensor]:
    """They stay on the device, because a copy to a GPU may make the host wait."""
    with torch.inference_mode(False):
        hadamard = [[(-1.0) ** (row & column).bit_count() for column in range(BLOCK)] for row in range(BLOCK)]
        source = Random(0)
        signs = [[1.0 if source.random() < 0.5 else -1.0] for _ in range(64 * BLOCK)]
        on_host = (torch.tensor(each, dtype=torch.float32, device="cpu") for each in (hadamard, signs))
        return next(on_host).to(device), next(on_host).to(device)


def _packed(levels: Tensor, bits: int) -> Tensor:
    """Pack the last dimension. A byte takes its numbers from slices that lie apart, which keeps the kernels simple."""
    if bits == 8:
        return levels
    planes = []
    for width, plane in zip(PLANES[bits], [levels & 3, levels >> 2] if bits == 3 else [levels], strict=True):
        first, *others = plane.chunk(8 // width, -1)
        for place, other in enumerate(others, 1):
            first = first.add(other, alpha=1 << place * width)
        planes.append(first)
    return torch.cat(planes, -1)


def _unpacked(packed: Tensor, bits: int) -> Tensor:
    if bits == 8:
        return packed
    planes = []
    for width, plane in zip(PLANES[bits], packed.split([BLOCK * each // 8 for each in PLANES[bits]], -1), strict=True):
        planes.append(torch.cat([plane >> shift for shift in range(0, 8, width)], -1).bitwise_and_(2**width - 1))
    return planes[0].add_(planes[1], alpha=4) if bits == 3 else planes[0]
