"""Checksums of tensors, with which processes compare them without sending them."""

import zlib
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import is_traceable_wrapper_subclass

from distsgd.algorithms.compression.pieces import pieces_on

ROW = 1024  # a tensor is summed in rows of so many words


def same_bits(a: Tensor, b: Tensor) -> bool:
    """Compare a tensor with a flat vector, on whose device that needs little memory."""
    if (a.dtype, a.shape, a.stride()) != (b.dtype, b.shape, (1,)):
        return False
    pieces = pieces_on(b.device, slice(0, len(b)))
    return all(torch.equal(a[piece].to(b.device).view(torch.uint8), b[piece].view(torch.uint8)) for piece in pieces)


def checksum(tensor: Tensor) -> int:
    if is_traceable_wrapper_subclass(tensor):
        return _of_parts(tensor, checksum)
    return zlib.crc32(tensor.cpu().contiguous().view(-1).view(torch.uint8).numpy().data)


def fingerprint(tensor: Tensor) -> int:
    """Return a checksum of a tensor's bits, the same on any device. Only sums of rows and columns leave a GPU."""
    if tensor.is_meta or nn.parameter.is_lazy(tensor) or not tensor.numel():
        return 0
    if is_traceable_wrapper_subclass(tensor):
        return _of_parts(tensor, fingerprint)
    tensor = tensor.dequantize() if tensor.is_quantized else tensor
    tensor = tensor if tensor.layout == torch.strided else tensor.to_dense()
    octets = tensor.reshape(-1).contiguous().view(torch.uint8)
    whole = len(octets) // (4 * ROW) * 4 * ROW
    if not whole:
        return checksum(octets)
    words = (octets.clone() if octets.storage_offset() % 4 else octets)[:whole].view(torch.int32)
    return checksum(torch.cat([_sums(words).view(torch.uint8), octets[whole:]]))


def _of_parts(wrapper: Any, of_tensor: Callable[[Tensor], int]) -> int:
    """A tensor such as torchao's has no bytes of its own. It holds other tensors: whole numbers and their scales."""
    parts = [getattr(wrapper, name) for name in wrapper.__tensor_flatten__()[0]]
    return zlib.crc32(repr([of_tensor(each.detach()) for each in parts if isinstance(each, Tensor)]).encode())


def _sums(words: Tensor) -> Tensor:
    """Return the sums of the columns, and then those of the rows. Whole numbers add up alike, however they are cut."""
    pieces = pieces_on(words.device, slice(0, len(words)), rows=2, block=ROW)
    sums = words.new_zeros(ROW + len(words) // ROW, dtype=torch.int64)
    columns, rows = sums[:ROW], sums[ROW:]
    wide = sums.new_empty(pieces[0].stop)  # new memory for each piece would take longer than the sums
    for piece in pieces:
        block = wide[: piece.stop - piece.start].copy_(words[piece]).view(-1, ROW)
        torch.sum(block, 1, out=rows[piece.start // ROW : piece.stop // ROW])
        columns += block.sum(0)
    return sums
