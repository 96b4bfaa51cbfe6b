"""How samples in memory are scaled: the three numbers of (value / white - mean) / std."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import prod
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data.files import notes

AT_ONCE = 1 << 20
"""The number of values that are converted to float64 at a time."""


class Scale(NamedTuple):
    """`mean` and `std` have one number for each channel, or one for all."""

    white: float
    mean: list[float]
    std: list[float]
    corrections: tuple[str, ...] = ()


def scale_of(
    samples: Tensor,
    white: float | None,
    mean: Sequence[float] | None,
    std: Sequence[float] | None,
    *,
    is_table: bool = False,
) -> Scale:
    """Fill in what was not given, from the training samples (N, C, H, W).

    Raises:
        ValueError: a given number is not allowed, or nothing tells `white`.
    """
    if white is not None and not 0 < white < np.inf:
        raise ValueError(f"InMemory(white={white}): must be above 0; use 255 for pixels, or 1 to divide by nothing")
    means, stds = _per_channel("mean", mean, samples.shape[1]), _per_channel("std", std, samples.shape[1])
    if 0 in stds:
        raise ValueError(f"InMemory: std[{stds.index(0)}] is 0; use 1 there, or leave std out to have it computed")
    if means and stds:
        return _inferred(samples, means, stds, is_table) if white is None else Scale(white, means, stds)
    if white is None and (means or stds) and not is_table:
        raise ValueError("InMemory: mean or std alone does not tell the scale; pass both, neither, or also white=")
    white = white or 1
    centre, spread = (each / white for each in _moments(samples))
    return Scale(white, means or centre.tolist(), stds or np.where(spread > 0, spread, 1).tolist())


def _per_channel(name: str, given: Sequence[float] | None, channels: int) -> list[float]:
    if given is None:
        return []
    values = [float(each) for each in (given.flatten() if isinstance(given, Tensor) else np.ravel(given))]
    if len(values) not in (1, channels) or not np.isfinite(values).all():
        raise ValueError(
            f"InMemory({name}={np.array2string(np.array(values), threshold=6, separator=', ')}): must be one finite "
            f"number, or one for each of the {channels} channels or columns; leave it out to have it computed"
        )
    return values


def _blocks(samples: Tensor) -> Iterator[np.ndarray]:
    """The samples as arrays. NumPy's sums, unlike torch's, do not depend on the number of threads."""
    for block in samples.split(max(1, AT_ONCE // prod(samples.shape[1:]))):
        yield block.detach().cpu().double().contiguous().numpy()


def _moments(samples: Tensor) -> tuple[np.ndarray, np.ndarray]:
    """The mean and the standard deviation of each channel."""
    count, axes = samples.numel() // samples.shape[1], (0, 2, 3)
    origin = next(_blocks(samples[:1, :, :1, :1]))  # so that a constant channel has a deviation of exactly 0
    mean = origin + sum((block - origin).sum(axes, keepdims=True) for block in _blocks(samples)) / count
    squares = sum(np.square(block - mean).sum(axes) for block in _blocks(samples))
    return mean.ravel(), np.sqrt(squares / count)


def _inferred(samples: Tensor, mean: list[float], std: list[float], is_table: bool) -> Scale:
    """Choose between white=1 and white=255: by `mean` and `std`, or else by the type and range of the values."""
    low, high = 0.0, 255.0
    if samples.dtype != torch.uint8:
        ranges = np.array([(block.min(), block.max()) for block in _blocks(samples)])
        low, high = ranges.min(), ranges.max()
    usual, other = (1, 255) if is_table or (samples.is_floating_point() and (low < 0 or high <= 2)) else (255, 1)
    some = samples[:: max(1, min(len(samples) // 64, samples.numel() // AT_ONCE))]
    centre, spread = _moments(some)

    def standardises(white: float, factor: float) -> bool:
        """Whether the result has a mean near 0, and a deviation within this factor of 1."""
        offset, width = np.abs((centre / white - mean) / std).mean(), (spread / white / std).mean()
        return bool(offset < factor / 2 and 1 / factor < width < factor)

    if any(mean) or set(std) != {1}:  # mean 0 and std 1 say nothing about the data
        if standardises(usual, 16):
            return Scale(usual, mean, std)
        is_raw_mean = other == 1 and max(mean) > 2 and np.allclose(mean, centre, rtol=0.5)
        is_possible = other == 1 or low > -high / 4  # resized pixels overshoot, but only a little
        if is_raw_mean or (is_possible and standardises(other, 3)):
            return Scale(other, mean, std, () if is_table else ("float_scale",))
    if usual == 255 and samples.dtype != torch.uint8:
        found = f"the values lie between {low:g} and {high:g}, and mean and std do not tell their scale"
        if not _look_like_pixels(some, low, high):
            raise ValueError(
                f"InMemory: {found}; pass white=255 if they are pixels, white=1 to take them as they are, or leave "
                "out mean and std to have them computed"
            )
        notes[f"dataset: {found}. They are divided by 255, as pixels; pass white=255 or white=1 to InMemory"] = None
    return Scale(usual, mean, std)


def _look_like_pixels(some: Tensor, low: float, high: float) -> bool:
    """Images may be dark. Single rows, which may be a table's, must reach white."""
    is_row = sum(side > 1 for side in some.shape[1:]) == 1
    return low >= 0 and (250 if is_row else 0) <= high < 256


def check_finite(samples: Tensor, part: str) -> None:
    """Raise a ValueError that names the first NaN or infinite value of these samples (N, C, H, W)."""
    before = 0
    for block in _blocks(samples) if samples.is_floating_point() else ():
        if not np.isfinite(block).all():
            place = tuple(np.argwhere(~np.isfinite(block))[0])
            raise ValueError(
                f"{part} sample {before + place[0]} has {block[place]} in column or channel {place[1]}, counted "
                "from 0; fill in the value, or drop the sample"
            )
        before += len(block)
