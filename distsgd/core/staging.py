"""Moves messages between a GPU and the host, with few copies and few waits.

On CUDA they pass through pinned memory. The host then waits once for all that it sends, and never for what it receives.
"""

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress

import torch
from torch import Tensor

MOST_PINNED_BYTES = 256 << 20  # of one buffer. Torch rounds pinned memory up to a power of two, and keeps it
FEW = 2  # so many tensors of one type are copied one by one. They may be as large as the model
ALIGNED = 16  # a received tensor begins at a multiple of so many values, so that it can be viewed as any type


def to_host(tensors: Sequence[Tensor]) -> list[Tensor]:
    """Return copies in host memory."""
    copies, busy = [*tensors], set()
    for batch in _batches(tensors, {index: x.device for index, x in enumerate(tensors)}):
        parts = [tensors[index] for index in batch]
        joined = torch.cat([x.flatten() for x in parts]) if len(parts) > 1 else parts[0]
        buffer = _buffer(joined.shape, joined.dtype, joined.device)
        if is_pinned := joined.is_cuda and buffer.is_pinned():
            busy.add(joined.device)
        buffer.copy_(joined, non_blocking=is_pinned)
        for index, copy in zip(batch, _views(buffer, parts, aligned=1), strict=True):
            copies[index] = copy
    for device in busy:
        torch.cuda.current_stream(device).synchronize()
    return copies


def from_host(tensors: Sequence[Tensor], devices: Sequence[torch.device]) -> list[Tensor]:
    """Return each tensor on its device. One that is there already is not copied."""
    moved = [*tensors]
    for batch in _batches(tensors, {index: to for index, to in enumerate(devices) if tensors[index].device != to}):
        parts, device = [tensors[index] for index in batch], devices[batch[0]]
        if len(parts) == 1 and not _may_pin(parts[0].nbytes, device):
            moved[batch[0]] = parts[0].to(device)
            continue
        shape = [sum(_padded(x, ALIGNED) for x in parts)] if len(parts) > 1 else parts[0].shape
        buffer = _buffer(shape, parts[0].dtype, device)
        for place, x in zip(_views(buffer, parts, ALIGNED), parts, strict=True):
            place.copy_(x)
        joined = buffer.to(device, non_blocking=device.type == "cuda")
        for index, copy in zip(batch, _views(joined, parts, ALIGNED), strict=True):
            moved[index] = copy
    return moved


def _views(joined: Tensor, parts: Sequence[Tensor], aligned: int) -> list[Tensor]:
    if len(parts) == 1:
        return [joined]
    places = joined.split([_padded(x, aligned) for x in parts])
    return [place[: x.numel()].view(x.shape) for place, x in zip(places, parts, strict=True)]


def _padded(x: Tensor, aligned: int) -> int:
    return x.numel() + -x.numel() % aligned


def _batches(tensors: Sequence[Tensor], devices: Mapping[int, torch.device]) -> list[list[int]]:
    """Return the indices of the tensors that are copied together, to or from these devices."""
    kinds: dict[tuple[torch.dtype, torch.device], list[int]] = defaultdict(list)
    for index, device in devices.items():
        kinds[tensors[index].dtype, device].append(index)
    batches = []
    for (_, device), indices in kinds.items():
        batches += [indices] if device.type != "cpu" and len(indices) > FEW else [[index] for index in indices]
    return batches


def _may_pin(nbytes: int, device: torch.device) -> bool:
    return device.type == "cuda" and nbytes <= MOST_PINNED_BYTES


def _buffer(shape: Sequence[int], dtype: torch.dtype, device: torch.device) -> Tensor:
    """Return host memory for a copy to or from this device."""
    if _may_pin(math.prod(shape) * dtype.itemsize, device):
        with suppress(RuntimeError):  # pinned memory may be scarce, as under WSL. Other memory is only slower
            return torch.empty(shape, dtype=dtype, device="cpu", pin_memory=True)
    return torch.empty(shape, dtype=dtype, device="cpu")
