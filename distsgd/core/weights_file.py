"""Write a `state_dict` in the safetensors format: the header's length, a JSON header, and the tensors' bytes.

The library's own writer refuses tied weights unless they are copied, and takes all tensors from a GPU at once.
This one holds only a small piece at a time, so saving stays within docs/compatibility.md.
"""

import json
import os
from collections.abc import Mapping
from pathlib import Path

import torch
from torch import Tensor
from torch.utils._python_dispatch import is_traceable_wrapper_subclass

PIECE = 1 << 16  # values
TYPES = {
    torch.float64: "F64", torch.float32: "F32", torch.float16: "F16", torch.bfloat16: "BF16",
    torch.int64: "I64", torch.int32: "I32", torch.int16: "I16", torch.int8: "I8", torch.uint8: "U8", torch.bool: "BOOL",
}  # fmt: skip


def can_hold(state: Mapping[str, object]) -> bool:
    """Return whether all values are dense tensors. `get_extra_state` may add any object to a `state_dict`."""
    return all(
        isinstance(each, Tensor)
        and each.layout == torch.strided
        and each.dtype in TYPES
        and not is_traceable_wrapper_subclass(each)
        for each in state.values()
    )


def write(path: Path, state: Mapping[str, Tensor], metadata: Mapping[str, str]) -> None:
    """Write tied weights under each of their names, so that a strict `load_state_dict` finds all."""
    tensors = sorted(state.items(), key=lambda item: -item[1].element_size())  # so each is aligned to its type
    header: dict[str, object] = {"__metadata__": {"format": "pt", **metadata}}
    end = 0
    for name, tensor in tensors:
        start, end = end, end + tensor.nbytes
        header[name] = {"dtype": TYPES[tensor.dtype], "shape": [*tensor.shape], "data_offsets": [start, end]}
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    with path.open("wb") as file:
        file.write(len(text).to_bytes(8, "little") + text)
        for _, tensor in tensors:
            for piece in tensor.detach().reshape(-1).split(PIECE):
                file.write(torch.empty(len(piece), dtype=piece.dtype).copy_(piece).view(torch.uint8).numpy().data)
        file.flush()
        os.fsync(file.fileno())
