"""Several tensors as one flat vector, so that gradients can be averaged where the backward pass has left them."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import reduce
from itertools import accumulate

import torch
from torch import Tensor


class Scattered:
    """Is sliced like the concatenation of the flattened tensors. A slice inside one tensor is a view, if possible."""

    def __init__(self, tensors: Sequence[Tensor]) -> None:
        self.tensors, self.device = tensors, tensors[0].device
        self.dtype = reduce(torch.promote_types, {each.dtype for each in tensors})
        self._starts = [*accumulate(map(Tensor.numel, tensors), initial=0)]

    def __len__(self) -> int:
        return self._starts[-1]

    def __getitem__(self, place: slice) -> Tensor:
        parts = [tensor.reshape(-1)[inside] for tensor, inside in self._parts(place)]
        if not parts:
            return torch.empty(0, dtype=self.dtype, device=self.device)
        return (parts[0] if len(parts) == 1 else torch.cat(parts)).to(self.dtype)

    def __setitem__(self, place: slice, values: Tensor) -> None:
        parts = [*self._parts(place)]
        sizes = [inside.stop - inside.start for _, inside in parts]
        for (tensor, inside), part in zip(parts, values.split_with_sizes(sizes), strict=True):
            flat = tensor.reshape(-1)
            flat[inside] = part
            if not tensor.is_contiguous():  # then `flat` may be a copy
                tensor.copy_(flat.view(tensor.shape))

    def _parts(self, place: slice) -> Iterator[tuple[Tensor, slice]]:
        start, stop, _ = place.indices(len(self))
        index = bisect_right(self._starts, start) - 1
        while start < stop:
            first, end = self._starts[index], min(stop, self._starts[index + 1])
            yield _narrowed(self.tensors[index], start - first, end - first)
            start, index = end, index + 1


def _narrowed(tensor: Tensor, start: int, stop: int) -> tuple[Tensor, slice]:
    """Return the rows that hold these values, and the place in them. Flattening may copy, as with `channels_last`."""
    if tensor.is_contiguous():
        return tensor, slice(start, stop)
    width = tensor.numel() // len(tensor)
    first = start // width
    return tensor[first : -(-stop // width)], slice(start - first * width, stop - first * width)


def overlapping(tensors: Sequence[Tensor]) -> list[int]:
    """Return the indices of dense tensors that need a copy before all can be written to.

    Autograd gives the terms of a sum, and the parts of a concatenation, views of one gradient.
    """
    found, end = [], 0
    for start, index in sorted((each.data_ptr(), index) for index, each in enumerate(tensors) if each.numel()):
        if start < end:
            found.append(index)
        else:
            end = start + tensors[index].nbytes
    return found
