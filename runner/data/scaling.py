"""Choose white, mean and std for `InMemory`, which computes (value / white - mean) / std."""

from collections.abc import Iterator, Sequence
from math import prod

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data.files import note
from distsgd.runner.errors import ConfigError

AT_ONCE = 1 << 20  # the number of values that are converted to float64 at a time
Scale = tuple[float, list[float], list[float], tuple[str, ...]]  # white, mean, std, and the corrections that apply


def scale_of(
    samples: Tensor, white: float | None, mean: Sequence[float] | None, std: Sequence[float] | None, is_table: bool
) -> Scale:
    """Check the given numbers, and compute the missing ones from the training samples (N, C, H, W)."""
    if white is not None and not 0 < white < np.inf:
        raise _refusal(f"white={white} must be above 0", "use 255 for pixels, or 1 to leave the values as they are")
    means, stds = _per_channel("mean", mean, samples.shape[1]), _per_channel("std", std, samples.shape[1])
    if 0 in stds:
        raise _refusal(f"std[{stds.index(0)}] is 0", "use 1 there, or leave std out to have it computed")
    if means and stds:
        return _inferred(samples, means, stds, is_table) if white is None else (white, means, stds, ())
    if white is None and (means or stds) and not is_table:
        raise _refusal("the scale is unclear with only one of mean and std", "pass both or neither, or add white=")
    white = white or 1
    centre, spread = (each / white for each in _moments(samples))
    return white, means or centre.tolist(), stds or np.where(spread > 0, spread, 1).tolist(), ()


def _refusal(problem: str, remedy: str) -> ConfigError:
    return ConfigError("dataset", ..., f"InMemory: {problem}", remedy)


def _per_channel(name: str, given: Sequence[float] | None, channels: int) -> list[float]:
    if given is None:
        return []
    values = [float(each) for each in (given.flatten() if isinstance(given, Tensor) else np.ravel(given))]
    if len(values) not in (1, channels) or not np.isfinite(values).all():
        shown = np.array2string(np.array(values), threshold=6, separator=", ")
        problem = f"{name}={shown} must be one finite number, or one for each of the {channels} channels or columns"
        raise _refusal(problem, "leave it out to have it computed")
    return values


def _blocks(samples: Tensor) -> Iterator[np.ndarray]:
    """Yield the samples as float64 arrays. NumPy's sums, unlike torch's, do not depend on the number of threads."""
    for block in samples.split(max(1, AT_ONCE // prod(samples.shape[1:]))):
        yield block.detach().cpu().double().contiguous().numpy()


def _moments(samples: Tensor) -> tuple[np.ndarray, np.ndarray]:
    """Return the mean and the standard deviation of each channel."""
    count, axes = samples.numel() // samples.shape[1], (0, 2, 3)
    origin = next(_blocks(samples[:1, :, :1, :1]))  # so that a constant channel has a deviation of exactly 0
    mean = origin + sum((block - origin).sum(axes, keepdims=True) for block in _blocks(samples)) / count
    squares = sum(np.square(block - mean).sum(axes) for block in _blocks(samples))
    return mean.ravel(), np.asarray(np.sqrt(squares / count))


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
        """Return whether the result has a mean near 0, and a standard deviation within this factor of 1."""
        offset, width = np.abs((centre / white - mean) / std).mean(), (spread / white / std).mean()
        return bool(offset < factor / 2 and 1 / factor < width < factor)

    if any(mean) or set(std) != {1}:  # mean 0 and std 1 say nothing about the data
        if standardises(usual, 16):
            return usual, mean, std, ()
        is_raw_mean = other == 1 and max(mean) > 2 and np.allclose(mean, centre, rtol=0.5)
        is_possible = other == 1 or low > -high / 4  # resized pixels overshoot, but only a little
        if is_raw_mean or (is_possible and standardises(other, 3)):
            return other, mean, std, () if is_table else ("float_scale",)
    if usual == 255 and samples.dtype != torch.uint8:
        problem = f"the values range from {low:g} to {high:g}, and their scale is unclear from mean and std"
        remedy = "pass white=255 to InMemory if they are pixels, or white=1 to leave them as they are"
        is_row = sum(side > 1 for side in some.shape[1:]) == 1  # may come from a table, so it must reach white
        if not (low >= 0 and (250 if is_row else 0) <= high < 256):
            raise ConfigError("dataset", ..., problem, f"{remedy}. Or leave out mean and std to have them computed")
        note(f"dataset: {problem}. They look like pixels, so they are divided by 255; {remedy}")
    return usual, mean, std, ()


def check_finite(samples: Tensor, part: str) -> None:
    """Refuse samples (N, C, H, W) that contain NaN or infinity, and name the first such value."""
    before = 0
    for block in _blocks(samples) if samples.is_floating_point() else ():
        if not np.isfinite(block).all():
            place = tuple(np.argwhere(~np.isfinite(block))[0])
            problem = f"{part} sample {before + place[0]} has {block[place]} in column or channel {place[1]}"
            raise _refusal(f"{problem} (counted from 0)", "fill in the value, or drop the sample")
        before += len(block)
