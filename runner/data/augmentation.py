"""The usual augmentation for CIFAR (He et al. 2016, arXiv:1512.03385, section 4.2, with a padding of 4)."""

import torch
from torch import Tensor


def crop_and_flip(pixels: Tensor, draws: Tensor, *, padding: int, flip: bool) -> Tensor:
    """Pad images (B, C, H, W) with black, crop them at random to their old size, and flip half of them.

    `draws` (B, 3) are uniform in [0, 1). They decide each image's top edge, left edge and flip.
    """
    batch, channels, height, width = pixels.shape
    top, left = (draws[:, :2] * (2 * padding + 1)).long().unbind(1)
    columns = torch.arange(width, device=pixels.device).expand(batch, width)
    if flip:
        columns = torch.where(draws[:, 2:] < 0.5, columns.flip(1), columns)
    columns = columns + left[:, None]
    rows = torch.arange(height, device=pixels.device) + top[:, None]
    # A single lookup in the padded image does both the crop and the flip.
    source = (rows[:, :, None] * (width + 2 * padding) + columns[:, None, :]).view(batch, 1, height * width)
    padded = torch.nn.functional.pad(pixels, [padding] * 4).flatten(2)
    return padded.gather(2, source.expand(batch, channels, -1)).view(pixels.shape)
