"""Scale and flip random boxes on the GPU. The loaders only decode each image and cut its box out."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data import decoding
from distsgd.runner.data.cropping import Store, drawn

TAPS = 3  # a box shrinks by at most 1.5 here, so an output pixel depends on at most 3 pixels along each axis
PIXELS_AT_ONCE = 1 << 25  # about 300 boxes for crops of 224. Scaling them takes 0.4 GB


def longest_side(crop: int) -> int:
    """Return the limit for a box's sides. The loader scales a larger box itself, which is cheaper than moving it."""
    return crop * TAPS // 2


class Boxes(NamedTuple):
    """A batch of boxes that differ in size."""

    pixels: Tensor  # uint8, flat: one box (H, W, 3) after the other
    sizes: Tensor  # (B, 3) int64: each box's height and width, and 1 if it is to be flipped

    def scaled(self, crop: int) -> Tensor:
        """Return the pixels (B, 3, crop, crop) that `Crops` would return, in float16 instead of rounded to bytes."""
        side, lengths = max(TAPS, longest_side(crop)), 3 * self.sizes[:, 0] * self.sizes[:, 1]
        rows = torch.nn.functional.pad(self.pixels, (0, 3 * side)).unfold(0, 3 * side, 1)  # one begins at every byte
        count = max(1, PIXELS_AT_ONCE // side**2)
        parts = zip((lengths.cumsum(0) - lengths).split(count), self.sizes.split(count), strict=True)
        return torch.cat([_scaled(rows, starts, sizes, crop) for starts, sizes in parts])


def _scaled(rows: Tensor, starts: Tensor, sizes: Tensor, crop: int) -> Tensor:
    """Scale some boxes with one matrix product per axis. All are read as squares, and the excess gets the weight 0."""
    side, (heights, widths, flips) = rows.shape[1] // 3, sizes.unbind(1)
    lines = torch.arange(side, device=rows.device).minimum(heights[:, None] - 1)
    places = torch.arange(crop, device=rows.device).expand(len(sizes), crop)
    planes: Tensor = _weights(heights, places, side) @ rows[starts[:, None] + 3 * widths[:, None] * lines].half()
    planes = planes.unflatten(2, (side, 3)).permute(0, 3, 1, 2).flatten(1, 2)
    across = _weights(widths, torch.where(flips[:, None] > 0, crop - 1 - places, places), side)
    return (planes @ across.mT).view(-1, 3, crop, crop)


def _weights(lengths: Tensor, places: Tensor, side: int) -> Tensor:
    """Return the matrices (B, crop, side) of Pillow's bilinear filter, for the output pixels `places` (B, crop)."""
    scale = (lengths / places.shape[1])[:, None, None]
    centre, reach = (places[..., None] + 0.5) * scale - 0.5, scale.clamp(min=1)
    first = ((centre - reach).floor().long() + 1).clamp(0, side - TAPS)
    sources = first + torch.arange(TAPS, device=lengths.device)
    weights = (1 - (sources - centre).abs() / reach).clamp(min=0) * (sources < lengths[:, None, None])
    weights = (weights / weights.sum(2, keepdim=True)).half()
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
