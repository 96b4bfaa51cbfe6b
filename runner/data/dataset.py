"""What a data set offers to training, and the one that lives in memory."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from typing import Protocol, Self

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data import fingerprint as fingerprints
from distsgd.runner.data.augmentation import crop_and_flip
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.data.scaling import check_finite, scale_of
from distsgd.runner.randomness import uniform

Batch = tuple[Tensor, Tensor]
"""Images (B, C, H, W), normalised, and labels (B,) int64; or tokens (B, T) int64 and those that follow each of them."""


class Batches(Protocol):
    """One rank's training batches, by draw. Any order is allowed; draws in sequence are fastest."""

    def __call__(self, draw: int) -> Batch: ...

    def close(self) -> None:
        """End whatever works in the background. May be called twice."""


class Dataset(Protocol):
    """Images with labels, or text: a training and a test part. One of text says `judged_by = "loss"`."""

    @property
    def shape(self) -> tuple[int, ...]:
        """(C, H, W) of one image as the network sees it, or (T,) of a sequence of tokens."""

    classes: int

    @property
    def train_size(self) -> int: ...

    @property
    def test_size(self) -> int: ...

    @property
    def train_labels(self) -> Tensor:
        """(train_size,) int64."""

    def to(self, device: str | torch.device | None = None, dtype: torch.dtype | None = None) -> Self:
        """The same data, whose batches are on `device` with x in `dtype` (float32 unless told)."""

    def batches(self, sampler: Sampler, rank: int, seed: int) -> Batches:
        """Which samples: `sampler`'s word. Augmentation is keyed by (seed, epoch, sample)."""

    def test_batches(self, batch_size: int, part: int = 0, parts: int = 1) -> Iterator[Batch]:
        """The `part`-th of `parts` contiguous parts of the test set, in order; the last batch may be smaller."""


def part_bounds(size: int, part: int, parts: int) -> tuple[int, int]:
    """First and one past the last of the `part`-th of `parts` nearly equal contiguous parts."""
    return part * size // parts, (part + 1) * size // parts


class Normalisation:
    """(B, C, H, W) pixels of any type to floats of their own: (pixel / white - mean) / std, per channel."""

    def __init__(self, white: float, mean: Sequence[float], std: Sequence[float]) -> None:
        # Multiplying and adding in place is half the work of the formula as written.
        spread = torch.tensor(std, dtype=torch.float64).view(-1, 1, 1)
        self._scale = 1 / (white * spread)
        self._shift = -torch.tensor(mean, dtype=torch.float64).view(-1, 1, 1) / spread

    def to(self, device: str | torch.device | None, dtype: torch.dtype) -> Normalisation:
        other = copy.copy(self)
        other._scale, other._shift = self._scale.to(device, dtype), self._shift.to(device, dtype)
        return other

    def __call__(self, pixels: Tensor) -> Tensor:
        # A copy also where the type is the same: the pixels may be the data set's own.
        return pixels.to(self._scale.dtype, copy=True).mul_(self._scale).add_(self._shift)


class InMemory:
    """Images or a table in memory. The network gets (value / white - mean) / std.

    Args:
        train: images (N, C, H, W) or a table (N, F) of any type, and labels (N,) int64; tensors or arrays. The network
            gets a row of a table as an image (F, 1, 1), so each column is a channel.
        test: likewise.
        classes: number of classes.
        white: the value that stands for 1. None: 255 or 1, whichever fits `mean` and `std`; else 1 for a table.
        mean: per channel, of value / white. None: computed from the training samples.
        std: likewise.
        crop_padding: training images are padded with this many black pixels on each side and cropped at random.
        flip: training images are mirrored with probability 1/2.
        fingerprint: says what the data are, see `fingerprint` below; None: a hash of the tensors does.

    Raises:
        ValueError: samples or labels have another form, a label is no class, or nothing tells `white`.
    """

    def __init__(
        self,
        train: Batch,
        test: Batch,
        *,
        classes: int,
        white: float | None = None,
        mean: Sequence[float] | None = None,
        std: Sequence[float] | None = None,
        crop_padding: int = 0,
        flip: bool = False,
        fingerprint: Callable[[], str | None] | None = None,
    ) -> None:
        self._train, self._test = _checked(train, "training", classes), _checked(test, "test", classes)
        self._tell = fingerprint
        self.classes = classes
        images = self._train[0]
        _, channels, height, width = images.shape
        if not images.numel():
            raise ValueError(f"the training samples are empty: their shape is {tuple(np.shape(train[0]))}")
        if (tested := self._test[0].shape[1]) != channels:
            raise ValueError(f"training samples have {channels} columns or channels, but test samples have {tested}")
        is_table = np.ndim(train[0]) == 2
        if is_table and (crop_padding or flip):
            raise ValueError("InMemory: crop_padding and flip are for images; leave them out for a table")
        if is_table or white is None or mean is None or std is None:
            check_finite(images, "training")
            check_finite(self._test[0], "test")
        white, mean, std, self.corrections = scale_of(images, white, mean, std, is_table=is_table)
        self.shape = (channels, height, width)
        self.crop_padding, self.flip = crop_padding, flip
        self._exact = Normalisation(white, mean, std)  # float64, so that .to(dtype=float64) is exact
        self._normalise = self._exact.to(None, torch.float32)
        self._dtype = torch.float32

    @property
    def train_size(self) -> int:
        return len(self._train[1])

    @property
    def test_size(self) -> int:
        return len(self._test[1])

    @property
    def train_labels(self) -> Tensor:
        return self._train[1].clone()

    def fingerprint(self) -> str | None:
        """The same for the same samples; None for the project's own, and for published ones that are as published."""
        return self._fingerprint

    @cached_property
    def _fingerprint(self) -> str | None:
        return self._tell() if self._tell else fingerprints.of_tensors(*self._train, *self._test)

    def to(self, device: str | torch.device | None = None, dtype: torch.dtype | None = None) -> Self:
        other = copy.copy(self)
        device = self._train[1].device if device is None else device
        other._dtype = dtype or self._dtype
        other._train = (self._train[0].to(device), self._train[1].to(device))
        other._test = (self._test[0].to(device), self._test[1].to(device))
        other._normalise = self._exact.to(device, other._dtype)
        return other

    def train_batch(self, indices: Tensor, *, seed: int, epoch: int) -> Batch:
        """Training samples, augmented: in one epoch a sample looks the same whatever batch or worker it is in.

        Args:
            indices: (B,) int64, on any device.
            seed: of the run.
            epoch: keys the augmentation, with seed and sample.
        """
        images, labels = self._train
        indices = indices.to(images.device, non_blocking=True)
        pixels = images.index_select(0, indices)
        if self.crop_padding or self.flip:
            which = torch.arange(3, device=pixels.device)
            draws = uniform(seed, "augmentation", epoch, indices[:, None], which)
            pixels = crop_and_flip(pixels, draws, padding=self.crop_padding, flip=self.flip)
        return self._normalise(pixels), labels.index_select(0, indices)

    def test_batch(self, which: slice | Tensor) -> Batch:
        """Test samples as they are: a slice or (B,) int64 indices."""
        return self._normalise(self._test[0][which]), self._test[1][which].clone()

    def batches(self, sampler: Sampler, rank: int, seed: int) -> Batches:
        return Direct(self, sampler, rank, seed)

    def test_batches(self, batch_size: int, part: int = 0, parts: int = 1) -> Iterator[Batch]:
        start, stop = part_bounds(self.test_size, part, parts)
        for first in range(start, stop, batch_size):
            yield self.test_batch(slice(first, min(first + batch_size, stop)))


def _checked(samples: Batch, part: str, classes: int) -> Batch:
    images, labels = map(torch.as_tensor, samples)
    if images.dim() == 2:
        images = images[:, :, None, None]
    if images.dim() != 4:
        raise ValueError(
            f"{part} images have the shape {tuple(images.shape)}, and must have (N, C, H, W), or (N, F) for a table"
        )
    if labels.shape != (len(images),) or labels.is_floating_point():
        form = f"{tuple(labels.shape)} {str(labels.dtype).removeprefix('torch.')}"
        raise ValueError(f"{part} labels are {form}, and must be ({len(images)},) int64, one for each image")
    if len(labels) and not 0 <= labels.min() <= labels.max() < classes:
        raise ValueError(
            f"{part} labels lie between {labels.min()} and {labels.max()}, and must lie between 0 and {classes - 1}, "
            f"for classes={classes}"
        )
    return images, labels.long()


class ByIndex(Protocol):
    """A data set whose training batches are a pure function of the samples' numbers."""

    def train_batch(self, indices: Tensor, *, seed: int, epoch: int) -> Batch: ...


class Direct:
    """Batches made at the moment they are asked for."""

    def __init__(self, dataset: ByIndex, sampler: Sampler, rank: int, seed: int) -> None:
        self._dataset, self._sampler, self._rank, self._seed = dataset, sampler, rank, seed

    def __call__(self, draw: int) -> Batch:
        indices = self._sampler.indices(self._rank, draw)
        return self._dataset.train_batch(indices, seed=self._seed, epoch=self._sampler.epoch_of(draw))

    def with_others(self, others: Sequence[Direct], draws: Sequence[int]) -> Batch | None:
        """The same as `together`; None where the draws are of several epochs, which are augmented apart."""
        epochs = {self._sampler.epoch_of(draw) for draw in draws}
        if len(epochs) > 1 or any(each._dataset is not self._dataset for each in others):
            return None
        indices = [each._sampler.indices(each._rank, draw) for each, draw in zip(others, draws, strict=True)]
        images, labels = self._dataset.train_batch(torch.cat(indices), seed=self._seed, epoch=epochs.pop())
        return images.unflatten(0, (len(others), -1)), labels.unflatten(0, (len(others), -1))

    def close(self) -> None:
        pass


def together(batches: Sequence[Batches], draws: Sequence[int]) -> Batch:
    """One batch of each of several ranks, stacked: x (N, B, C, H, W) and y (N, B), made in one go if possible."""
    alike = [each for each in batches if isinstance(each, Direct)]
    if len(alike) == len(batches):
        one = alike[0].with_others(alike, draws)
        if one is not None:
            return one
    images, labels = zip(*(each(draw) for each, draw in zip(batches, draws, strict=True)), strict=True)
    return torch.stack(images), torch.stack(labels)


def blank(count: int, shape: tuple[int, int, int], classes: int) -> Batch:
    """Stand-ins for samples that are not there, where only their number and form matter; they take no memory."""
    return torch.zeros(1, *shape, dtype=torch.uint8).expand(count, *shape), torch.arange(count) % classes


def first(samples: Batch, count: int | None, key: str) -> Batch:
    """The first `count` samples, or all of them for None.

    Raises:
        ValueError: there are not that many, or count < 1.
    """
    images, labels = samples
    if count is None:
        return samples
    check_count(count, len(labels), key)
    return images[:count], labels[:count]


def check_count(count: int, there: int, key: str) -> None:
    """
    Raises:
        ValueError: there are not so many samples, or count < 1.
    """
    if not 1 <= count <= there:
        raise ValueError(f"dataset.{key}={count}: must be between 1 and {there}, or null for all of them")
