"""Scale and flip random boxes on the GPU. The loaders only decode each image and cut its box out."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data import decoding
from distsgd.runner.data.cropping import Store, drawn

TAPS = 3  # a box shrinks by at most 1.5 here, so an output pixel depends on at most 3 pixels along each axis


def longest_side(crop: int) -> int:
    """Return the limit for a box's sides. The loader scales a larger box itself, which is cheaper than moving it."""
    return crop * TAPS // 2


class Boxes(NamedTuple):
    """A batch of boxes that differ in size."""

    pixels: Tensor  # uint8, flat: one box (H, W, 3) after the other
    sizes: Tensor  # (B, 3) int64: each box's height and width, and 1 if it is to be flipped

    def scaled(self, crop: int, dtype: torch.dtype) -> Tensor:
        """Return the pixels (B, 3, crop, crop) that `Crops` would return, but not rounded to bytes.

        Scaling along an axis is a product with a matrix, so the whole batch takes two products.
        """
        side, device = max(TAPS, longest_side(crop)), self.pixels.device
        heights, widths, flips = self.sizes.unbind(1)
        starts = 3 * ((heights * widths).cumsum(0) - heights * widths)
        rows = starts[:, None] + 3 * widths[:, None] * torch.arange(side, device=device).minimum(heights[:, None] - 1)
        # Each row is read with the same length. What lies beyond its box gets the weight 0.
        squares = torch.nn.functional.pad(self.pixels, (0, 3 * side)).unfold(0, 3 * side, 1)[rows].to(dtype)
        places = torch.arange(crop, device=device).expand(len(heights), crop)
        down = _weights(heights, places, side, dtype)
        across = _weights(widths, torch.where(flips[:, None] > 0, crop - 1 - places, places), side, dtype)
        planes: Tensor = (down @ squares).unflatten(2, (side, 3)).permute(0, 3, 1, 2).flatten(1, 2)
        return (planes @ across.mT).unflatten(1, (3, crop))


def _weights(lengths: Tensor, places: Tensor, side: int, dtype: torch.dtype) -> Tensor:
    """Return the matrices (B, crop, side) of Pillow's bilinear filter, for the output pixels `places` (B, crop)."""
    scale = (lengths / places.shape[1])[:, None, None]
    centre, reach = (places[..., None] + 0.5) * scale - 0.5, scale.clamp(min=1)
    first = ((centre - reach).floor().long() + 1).clamp(0, side - TAPS)
    sources = first + torch.arange(TAPS, device=lengths.device)
    weights = (1 - (sources - centre).abs() / reach).clamp(min=0) * (sources < lengths[:, None, None])
    weights = (weights / weights.sum(2, keepdim=True)).to(dtype)
    return weights.new_zeros(*places.shape, side).scatter_(2, sources, weights)


class BoxCutter(NamedTuple):
    """A `Reader` that leaves scaling and flipping to `Boxes.scaled`. Its boxes and flips are those of `Crops`."""

    store: Store
    crop: int

    def read(self, seed: int, epoch: int, numbers: Sequence[int]) -> Boxes:
        side, generator = longest_side(self.crop), torch.Generator()
        flat, end, sizes = np.empty(len(numbers) * side * side * 3, np.uint8), 0, []
        for number, pixels in zip(numbers, self.store.pixels(numbers), strict=True):
            box, flip = drawn(pixels, generator, seed, epoch, number)
            if max(box.shape[:2]) > side:
                box = decoding.scaled(box, self.crop, self.crop)
            flat[end : end + box.size].reshape(box.shape)[:] = box
            end += box.size
            sizes.append([*box.shape[:2], flip])
        return Boxes(torch.from_numpy(flat[:end]), torch.tensor(sizes))
