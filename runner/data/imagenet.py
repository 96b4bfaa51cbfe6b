"""ImageNet-1k, or any folder of images: train/<class>/* and val/<class>/*, or only <class>/*."""

from __future__ import annotations

import copy
import os
from collections.abc import Iterator
from functools import cached_property, partial
from pathlib import Path
from typing import Self

import torch
from torch import Tensor

from distsgd.runner.data import LOADERS
from distsgd.runner.data.dataset import Batch, Batches, Normalisation, part_bounds
from distsgd.runner.data.files import base, notes
from distsgd.runner.data.fingerprint import of_images
from distsgd.runner.data.folders import Listing, listed
from distsgd.runner.data.loading import Readers, Source, Stream, Wanted
from distsgd.runner.data.sampling import QueuedBatches, Sampler
from distsgd.runner.errors import DataError
from distsgd.runner.machine.resources import cores

SMALL_IMAGES, SMALL_BYTES = 5000, 32e6
"""By default a set within both limits has no loader processes: starting them takes longer than reading all of it."""


def imagenet(
    *,
    root: str | None = None,
    augment: bool = True,
    crop: int = 224,
    resize: int = 256,
    loader_processes: int | None = None,
    held_out: float | None = None,
) -> ImageFolders:
    """Russakovsky et al. 2015, arXiv:1409.0575: 1.28 million + 50,000 images in 1,000 classes, as (3, 224, 224).

    Making it lists the images; they are read by loader processes. Training images are cropped at random
    (RandomResizedCrop) and mirrored, test images are scaled so that the shorter side is `resize` and cropped in the
    middle (the set-up of Goyal et al. 2017, arXiv:1706.02677). What is taken for a class, and how a file becomes
    pixels, say `runner.data.folders.listed` and `runner.data.pictures.read`.

    Args:
        root: the folder of train/ and val/, or of the classes. None: $DISTSGD_DATA/imagenet, else ./data/imagenet.
        augment: False treats training images like test images.
        crop: side of the image that the network sees, in pixels.
        resize: shorter side of a test image before it is cropped.
        loader_processes: per training process, at most as many as there are cores; 0 reads in the training process.
            None: 4, or 0 for a small set.
        held_out: the share of each class that is for evaluation, if there is no train/ and val/. None: 0.1.

    Raises:
        DataError: train/ or val/ is missing, or its folders are no classes of images.
        ValueError: a number out of range.
    """
    for key, value, least in (("crop", crop, 1), ("resize", resize, crop), ("loader_processes", loader_processes, 0)):
        if value is not None and value < least:
            raise ValueError(f"dataset.{key}={value}: must be {least} or more")
    if held_out is not None and not 0 < held_out < 1:
        raise ValueError(f"dataset.held_out={held_out}: must be a share between 0 and 1, such as 0.1")
    if resize >= 2 * crop:
        told = f"dataset.crop={crop}: of test images, of {resize} pixels, the network sees the middle alone"
        notes[f"{told}; dataset.resize={round(crop * 8 / 7)} shows it as much of them as usual"] = None
    folder = base(root) if root is not None else base(None) / "imagenet"
    try:
        return ImageFolders(
            folder, augment=augment, crop=crop, resize=resize, loader_processes=loader_processes, held_out=held_out
        )
    except DataError as error:
        told = str(error) if root is None else str(error).replace(f"{folder}/", "", 1)
        raise DataError(f"dataset.root={'null' if root is None else root}: {told}") from None


class ImageFolders:
    """A `runner.data.dataset.Dataset` whose images stay on disk.

    Raises:
        DataError: the folder is not as `runner.data.folders.listed` wants it.
    """

    def __init__(
        self,
        folder: Path,
        *,
        augment: bool,
        crop: int,
        resize: int,
        loader_processes: int | None,
        held_out: float | None = None,
    ) -> None:
        from torchvision.transforms import v2

        self._listing = listed(folder, held_out)
        self.classes, self.shape = len(self._listing.classes), (3, crop, crop)
        plain = v2.Compose([v2.Resize(resize), v2.CenterCrop(crop), v2.PILToTensor()])
        random = v2.Compose([v2.RandomResizedCrop(crop), v2.RandomHorizontalFlip(), v2.PILToTensor()])
        sources = {
            "train": Source(self._listing.train, random if augment else plain),
            "val": Source(self._listing.val, plain),
        }
        if loader_processes is None:
            loader_processes = 0 if _is_small(self._listing) else LOADERS
        processes = min(loader_processes, cores())  # more only slow down
        self._readers = Readers(sources, 3 * crop * crop, processes)
        self._device, self._dtype = torch.device("cpu"), torch.float32
        self._exact = Normalisation(255, (0.485, 0.456, 0.406), (0.229, 0.224, 0.225))
        self._normalise = self._exact.to(None, torch.float32)

    @property
    def train_size(self) -> int:
        return len(self._listing.train.labels)

    @property
    def test_size(self) -> int:
        return len(self._listing.val.labels)

    @property
    def train_labels(self) -> Tensor:
        return torch.tensor(self._listing.train.labels)

    def fingerprint(self) -> str:
        """The same for the same images in the same classes, on every machine."""
        return self._fingerprint

    @cached_property
    def _fingerprint(self) -> str:
        return of_images(self._listing)

    def to(self, device: str | torch.device | None = None, dtype: torch.dtype | None = None) -> Self:
        other = copy.copy(self)
        other._device = self._device if device is None else torch.device(device)
        other._dtype = dtype or self._dtype
        other._normalise = self._exact.to(other._device, other._dtype)
        return other

    def batches(self, sampler: Sampler, rank: int, seed: int) -> Batches:
        return TrainingBatches(self, sampler, rank, seed)

    def test_batches(self, batch_size: int, part: int = 0, parts: int = 1) -> Iterator[Batch]:
        start, stop = part_bounds(self.test_size, part, parts)
        batches = [range(at, min(at + batch_size, stop)) for at in range(start, stop, batch_size)]
        labels = torch.tensor(self._listing.val.labels[start:stop]).split(batch_size)
        pixels = self.stream("val", 0, lambda number: (0, batches[number]) if number < len(batches) else None)
        try:
            for number, answers in enumerate(labels if batches else ()):
                yield self.finish(pixels(number), answers)
        finally:
            pixels.close()

    def stream(self, part: str, seed: int, wanted: Wanted, *, ahead: bool = True) -> Stream:
        """Pixels of train or val: see `Stream`."""
        return Stream(self._readers, part, seed, wanted, ahead=ahead, pinned=self._device.type == "cuda")

    def finish(self, pixels: Tensor, labels: Tensor) -> Batch:
        """Pixels travel as bytes and become floats on the device."""
        return self._normalise(pixels.to(self._device, non_blocking=True)), labels.to(self._device)


def _is_small(listing: Listing) -> bool:
    count = len(listing.train.labels) + len(listing.val.labels)
    if count > SMALL_IMAGES:
        return False
    some = listing.some(100)
    sizes = [Path(path).stat().st_size for path in some if os.access(path, os.R_OK)]
    return sum(sizes) / len(some) * count <= SMALL_BYTES


class TrainingBatches:
    """The training batches of a rank."""

    def __init__(self, dataset: ImageFolders, sampler: Sampler, rank: int, seed: int) -> None:
        self._dataset, self._labels = dataset, dataset.train_labels
        self._indices = partial(sampler.indices, rank)
        ahead = not isinstance(sampler, QueuedBatches)  # whose order nobody knows beforehand
        self._pixels = dataset.stream("train", seed, partial(_wanted, sampler, rank), ahead=ahead)

    def start(self) -> None:
        """Start the loader processes, if there are any, and wait until they are ready."""
        self._pixels.start()

    def __call__(self, draw: int) -> Batch:
        return self._dataset.finish(self._pixels(draw), self._labels[self._indices(draw)])

    def close(self) -> None:
        self._pixels.close()


def _wanted(sampler: Sampler, rank: int, draw: int) -> tuple[int, list[int]]:
    return sampler.epoch_of(draw), sampler.indices(rank, draw).tolist()
