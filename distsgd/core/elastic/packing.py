"""Turns a state into small pieces of bytes and back, without a second copy of its tensors.

The bytes are a JSON description, followed by the content of each tensor. A tensor that occurs twice is packed once.
"""

import hashlib
import json
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any

import torch
from torch import Tensor, nn

from distsgd.core.elastic.connections import DTYPES, MEMORY_BYTES
from distsgd.core.elastic.rare_values import BUILDERS, taken_apart
from distsgd.errors import RunFailedError

State = dict[str, Any]  # tensors and plain containers
Pieces = Iterator[Tensor]  # of bytes on the CPU; none is empty
PIECE_BYTES = 2 << 20
MOST_DESCRIPTION_BYTES = 256 << 20
SEQUENCES: dict[str, Any] = {"list": list, "tuple": tuple, "set": set}
MAPPINGS: dict[str, Any] = {"dict": dict, "OrderedDict": OrderedDict, "Counter": Counter}


def packed(state: State) -> Pieces:
    """Return the state's pieces. Each is copied when it is asked for, so the tensors must not change until the last."""
    found: dict[object, tuple[int, Tensor]] = {}
    tree, tensors = _described(state, found), [x for _, x in found.values()]
    forms = [(str(x.dtype).removeprefix("torch."), x.shape, _dense_strides(x)) for x in tensors]
    text = json.dumps([tree, forms]).encode()
    head = torch.frombuffer(bytearray(len(text).to_bytes(8, "big") + text), dtype=torch.uint8)
    return _in_pieces(map(_bytes_of, chain([head], tensors)))


def digest(state: State) -> int:
    """Return a checksum of all its bits."""
    found = hashlib.sha256()
    for piece in packed(state):
        found.update(piece.numpy().data)
    return int.from_bytes(found.digest()[:8], signed=True)


def in_memory(like: Tensor) -> Tensor:
    return torch.empty_strided(like.shape, like.stride(), dtype=like.dtype, device="cpu")


def unpacked(pieces: Pieces, empty: Callable[[Tensor], Tensor] = in_memory) -> State:
    """Undo `packed`. The tensors are on the CPU, and `empty` makes each from its meta tensor."""
    reader = _Reader(pieces)
    length = int.from_bytes(reader.text(8), "big")
    _check_size("the description of a state", length, MOST_DESCRIPTION_BYTES)
    tree, forms = json.loads(reader.text(length))
    likes = [torch.empty_strided(shape, strides, dtype=DTYPES[dtype], device="meta") for dtype, shape, strides in forms]
    _check_size("a state", sum(x.untyped_storage().nbytes() for x in likes), MEMORY_BYTES)
    tensors = [reader.filled(empty(x)) for x in likes]
    next(pieces, None)  # lets their source end
    state: State = _built(tree, tensors)
    return state


def _check_size(what: str, nbytes: int, most: int) -> None:
    if nbytes > most:
        raise RunFailedError(f"{what} has {nbytes:,} bytes, but this machine takes at most {most:,}")


def _described(value: Any, found: dict[object, tuple[int, Tensor]]) -> Any:
    """Return a value as JSON, and add its tensors to `found`."""
    kind = type(value)
    if value is None or kind in (bool, int, float, str):
        return value
    if kind in SEQUENCES.values():
        return [kind.__name__, *(_described(each, found) for each in value)]
    if kind in MAPPINGS.values():
        return [kind.__name__, *(_described(pair, found) for pair in value.items())]
    if kind in (Tensor, nn.Parameter) and _is_ordinary(value):
        memory = id(value.untyped_storage()), value.storage_offset(), value.shape, value.stride(), value.dtype
        index, first = found.setdefault(memory, (len(found), value))
        return [kind.__name__, index, value is first, value.requires_grad]
    return [_described(each, found) for each in taken_apart(value)]


def _built(tree: Any, tensors: list[Tensor]) -> Any:
    if not isinstance(tree, list):
        return tree
    kind, items = tree[0], [_built(each, tensors) for each in tree[1:]]
    if kind in SEQUENCES:
        return SEQUENCES[kind](items)
    if kind in MAPPINGS:
        return MAPPINGS[kind](dict(items))
    if kind in BUILDERS:
        return BUILDERS[kind](*items)
    index, is_first, requires_grad = items
    if kind == "Parameter":
        return nn.Parameter(tensors[index], requires_grad)
    # Two tensors on the same memory stay two, because that is how a worker knows not to overwrite it.
    return tensors[index] if is_first and not requires_grad else tensors[index].detach().requires_grad_(requires_grad)


def _is_ordinary(x: Tensor) -> bool:
    is_special = x.is_quantized or x.is_nested or x.is_meta or x.is_conj() or x.is_neg() or vars(x)
    return x.layout == torch.strided and not is_special


def _dense_strides(x: Tensor) -> tuple[int, ...]:
    """Return the strides of a copy. It keeps the order in memory, such as channels_last, which fused kernels need."""
    return torch.empty_like(x, device="meta").stride()


def _bytes_of(x: Tensor) -> Tensor:
    """Return a tensor's bytes. They are a view, unless the tensor has gaps or overlaps."""
    dense = x.detach() if x.stride() == _dense_strides(x) else x.detach().clone()
    return dense.as_strided((x.numel(),), (1,)).view(torch.uint8)


def _in_pieces(rows: Iterable[Tensor]) -> Pieces:
    parts, room = [], PIECE_BYTES
    for row in rows:
        start = 0
        while start < len(row):
            parts.append(part := row[start : start + room].cpu())
            start, room = start + len(part), room - len(part)
            if not room:
                yield torch.cat(parts)
                parts, room = [], PIECE_BYTES
    if parts:
        yield torch.cat(parts)


class _Reader:
    """Reads pieces like one file."""

    def __init__(self, pieces: Pieces) -> None:
        self._pieces, self._rest = pieces, torch.empty(0)

    def filled(self, x: Tensor) -> Tensor:
        row = _bytes_of(x)
        while len(row):
            piece = self._rest if len(self._rest) else next(self._pieces)
            count = min(len(row), len(piece))
            row[:count] = piece[:count]
            row, self._rest = row[count:], piece[count:]
        return x

    def text(self, length: int) -> bytes:
        return self.filled(torch.empty(length, dtype=torch.uint8, device="cpu")).numpy().tobytes()
