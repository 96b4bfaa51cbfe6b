"""ImageNet-1k (Russakovsky et al. 2015, arXiv:1409.0575), or your own images, with one folder per class."""

import copy
import math
import os
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import cached_property
from pathlib import Path
from typing import Self

import numpy as np
import torch
from torch import Tensor

from distsgd.core.resources import cores
from distsgd.runner.data import LOADERS, leaks, packing
from distsgd.runner.data.boxes import BoxCutter, Boxes, longest_side
from distsgd.runner.data.cropping import Crops, Files, Store
from distsgd.runner.data.dataset import Batch, Batches, Normalisation, batch_ranges
from distsgd.runner.data.files import base, default_loaders, found_whole, note
from distsgd.runner.data.fingerprint import completed, examined, of_listing
from distsgd.runner.data.folders import Listing, held_images, listed, with_classes
from distsgd.runner.data.loading import Pixels, Reader, Readers, Source, Stream
from distsgd.runner.data.packed import Pack, Part, is_packed
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.errors import DataError, require
from distsgd.runner.machine.devices import on_device

SMALL_IMAGES, SMALL_BYTES = 5000, 32e6  # reading a dataset this small is faster than starting loader processes


def imagenet(
    *,
    root: str | None = None,
    augment: bool = True,
    crop: int = 224,
    resize: int = 256,
    loader_processes: int | None = None,
    held_out: float | None = None,
    reader: str = "auto",
    class_folders: str | None = None,
) -> "ImageFolders":
    """List the images in a folder or a packed file. conf/dataset/imagenet.yaml explains the arguments.

    As in Goyal et al. 2017 (arXiv:1706.02677), training images get a random resized crop and a flip. Test images are
    scaled so that their shorter side is `resize`, and are then cropped in the centre.
    """
    require(crop >= 1, "dataset.crop", crop, "must be 1 or more")
    require(resize >= crop, "dataset.resize", resize, f"must be at least dataset.crop={crop}", "set both")
    require((loader_processes or 0) >= 0, "dataset.loader_processes", loader_processes, "must be 0 or more")
    require(held_out is None or 0 < held_out < 1, "dataset.held_out", held_out, "must be between 0 and 1, such as 0.1")
    require(reader in ("auto", "cpu", "pillow"), "dataset.reader", reader, "must be auto, cpu or pillow")
    is_known = class_folders in (None, "outer", "inner")
    require(is_known, "dataset.class_folders", class_folders, "must be outer, inner or null")
    if resize >= 2 * crop:
        note(
            f"dataset.crop={crop}: test images are resized to {resize} pixels, and the model sees only the central "
            f"{crop}x{crop} of them. Add dataset.resize={round(crop * 8 / 7)} so that it sees most of each image"
        )
    folder = base(root) if root is not None else base(None) / "imagenet"
    try:
        return ImageFolders(
            folder,
            augment=augment,
            crop=crop,
            resize=resize,
            loader_processes=loader_processes,
            held_out=held_out,
            reader=reader,
            class_folders=class_folders,
        )
    except DataError as error:
        path = error.key if root is None else error.key.removeprefix(f"{folder}/")
        raise DataError("dataset.root", root, f"{path} {error.problem}", error.remedy) from None


class ImageFolders:
    """A `Dataset` whose images stay on disk, in a folder or in a packed file."""

    statistics = (0.485, 0.456, 0.406), (0.229, 0.224, 0.225)  # ImageNet's mean and std

    def __init__(
        self,
        folder: Path,
        *,
        augment: bool,
        crop: int,
        resize: int,
        loader_processes: int | None,
        held_out: float | None = None,
        reader: str = "auto",
        class_folders: str | None = None,
    ) -> None:
        self._pack = Pack(folder) if is_packed(folder) else None
        if self._pack is None:
            self._listing = listed(folder, held_out, class_folders)
            stores: Sequence[Store] = Files(self._listing.train), Files(self._listing.val)
        else:
            require(reader != "pillow", "dataset.reader", reader, "cannot read a packed file", "leave it out")
            if not found_whole.get():
                packing.check(self._pack, resize)
            self._listing, self._parts = _split(self._pack, held_out, class_folders)
            stores = self._parts
        self.classes, self.shape, self._device = len(self._listing.classes), (3, crop, crop), torch.device("cpu")
        sources: dict[str, Reader]
        if reader == "pillow":
            sources = _with_pillow(self._listing, crop, resize, augment)
        else:
            train, val = stores
            sources = {"train": Crops(train, crop, resize, augment), "val": Crops(val, crop, resize, augment=False)}
            sources["plain"] = Crops(train, crop, resize, augment=False)
            sources["boxes"] = BoxCutter(train, crop)
        self._has_boxes, self._training = augment and reader == "auto", "train"
        if loader_processes is None:
            loader_processes = 0 if self._is_small() else default_loaders.get() or LOADERS
        processes = min(loader_processes, cores())  # more would be slower
        self._readers = Readers(sources, 3 * crop * crop, processes, 3 * longest_side(crop) ** 2)
        self._normalise = Normalisation(255, *self.statistics).to(None, torch.float32)

    def _is_small(self) -> bool:
        if self._pack is not None:
            return self._pack.count <= SMALL_IMAGES and bool(self._pack.offsets[-1] <= SMALL_BYTES)
        count, paths = self._listing.size, self._listing.some(100)
        sizes = (Path(path).stat().st_size for path in paths if os.access(path, os.R_OK))
        return count <= SMALL_IMAGES and sum(sizes) / len(paths) * count <= SMALL_BYTES

    @property
    def class_names(self) -> list[str]:
        return [*self._listing.classes]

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
        """Hash the names, the classes and the content of all images. Refuse damaged images among a sample."""
        return self._examined[0]

    def leaked(self) -> str:
        """Say how many validation images are copies of training images. Return "" if they are few."""
        _, train, val = self._listing

        def check() -> str:
            if self._pack is None:
                paths = self._listing.paths()
                return leaks.of_paths(paths[: self.train_size], paths[self.train_size :])
            return leaks.of_keys(
                self._parts[0].keys(),
                self._parts[1].keys(),
                lambda held, trained: f"{val.path(held)} is the same as {train.path(trained)}",
            )

        return leaks.once([self.fingerprint(), val.folders[0]], check)

    @cached_property
    def corrections(self) -> tuple[str, ...]:
        """The bug fixes that changed how these images are read: see runner/settings/corrections.py."""
        return ("transparency",) if self._examined[1] else ()

    @cached_property
    def _examined(self) -> tuple[str, bool]:
        """The fingerprint, and whether its sample has transparent images."""
        if self._pack is not None:
            found = of_listing(self._listing, self._pack.contents())
            if len(self._pack.sample()) < self._pack.count:
                found = completed(found, self._pack.checksums())
            return found, self._pack.has_transparent_files()
        fingerprint, findings = examined(self._listing)
        return fingerprint, findings.transparent

    def to(self, device: str | torch.device | None = None, dtype: torch.dtype | None = None) -> Self:
        other = copy.copy(self)
        other._normalise = self._normalise.to(device, dtype)
        other._device = other._normalise.scale.device
        return other

    @property
    def can_scale_on_device(self) -> bool:
        """Whether training images may reach the device unscaled. A user's own `finish` expects scaled ones."""
        return self._has_boxes and getattr(self.finish, "__func__", None) is ImageFolders.finish

    def scaling_on_device(self) -> Self:
        """Return the same dataset, but its training images are scaled and flipped on the device."""
        other = copy.copy(self)
        other._training = "boxes"
        return other

    def without_augmentation(self) -> Self:
        other = copy.copy(self)
        other._training = "plain"
        return other

    def batches(self, sampler: Sampler, rank: int, seed: int) -> Batches:
        def select(draw: int) -> tuple[int, list[int]]:
            return sampler.epoch_of(draw), sampler.indices(rank, draw).tolist()

        labels, last = self.train_labels, getattr(sampler, "last_draw", math.inf)
        return Stream(self._readers, self._training, select, labels, self.finish, self._device, last, seed)

    def test_batches(self, batch_size: int, part: int = 0, parts: int = 1) -> Iterator[Batch]:
        ranges = batch_ranges(self.test_size, batch_size, part, parts)
        labels, last = torch.from_numpy(self._listing.val.labels), len(ranges) - 1
        stream = Stream(self._readers, "val", lambda draw: (0, ranges[draw]), labels, self.finish, self._device, last)
        with closing(stream):
            yield from map(stream, range(len(ranges)))

    def finish(self, pixels: Pixels, labels: Tensor) -> Batch:
        """Move a batch to the device as bytes, and normalise it there. `Boxes` are scaled and flipped first."""
        if isinstance(pixels, Boxes):
            images = Boxes(*(on_device(each, self._device) for each in pixels)).scaled(self.shape[1])
        else:
            images = on_device(pixels, self._device)
        return self._normalise(images), on_device(labels, self._device)


def _split(pack: Pack, held_out: float | None, class_folders: str | None) -> tuple[Listing, list[Part]]:
    """Return the listing and the training and validation images of a packed file. The split is that of its folder."""
    listing, numbers = with_classes(pack.listing, pack.path, class_folders)
    held = held_images(pack.path, listing, held_out)
    is_val = np.arange(pack.count) >= len(listing.train.labels) if held is None else held
    return listing.holding_out(held), [Part(pack, numbers[mask]) for mask in (~is_val, is_val)]


def _with_pillow(listing: Listing, crop: int, resize: int, augment: bool) -> dict[str, Reader]:
    from torchvision.transforms import v2

    plain = v2.Compose([v2.Resize(resize), v2.CenterCrop(crop), v2.PILToTensor()])
    random = v2.Compose([v2.RandomResizedCrop(crop), v2.RandomHorizontalFlip(), v2.PILToTensor()])
    training = Source(listing.train, random if augment else plain)
    return {"train": training, "plain": Source(listing.train, plain), "val": Source(listing.val, plain)}
