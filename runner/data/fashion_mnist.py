"""Fashion-MNIST (Xiao, Rasul, Vollgraf 2017, arXiv:1708.07747), read from four idx files, gzipped or not."""

import gzip
import math
import os
import zlib
from functools import partial
from pathlib import Path

import numpy as np
import torch

from distsgd.runner.data.dataset import Batch, InMemory, blank, first
from distsgd.runner.data.files import Layout, base, corrupt, find_or_download, found_whole
from distsgd.runner.data.fingerprint import of_nothing, unless_published

FILES = tuple(f"{part}-{kind}-ubyte.gz" for part in ("train", "t10k") for kind in ("images-idx3", "labels-idx1"))
UNPACKED = tuple(file.removesuffix(".gz") for file in FILES)
PUBLISHED = "ab12ba5b1743"  # the fingerprint of the authors' files
DEBIAN = Path("/usr/share/datasets/fashion-mnist")
REMEDY = "run `apt-get install dataset-fashion-mnist` or set dataset.download=true"


def fashion_mnist(
    *,
    root: str | None = None,
    download: bool = False,
    augment: bool = False,
    train_samples: int | None = None,
    test_samples: int | None = None,
) -> InMemory:
    """Load 10 classes of images (1, 28, 28). conf/dataset/fashion_mnist.yaml explains the arguments."""

    def fetch() -> None:
        from torchvision.datasets import FashionMNIST

        FashionMNIST(base(root), download=True)

    found = find_or_download("fashion_mnist", root, layouts(root), REMEDY, fetch if download else None, megabytes=30)
    return InMemory(
        _read_samples(found, 0, 60_000, "train_samples", train_samples),
        _read_samples(found, 2, 10_000, "test_samples", test_samples),
        classes=10,
        mean=(0.2860,),
        std=(0.3530,),
        crop_padding=4 if augment else 0,
        fingerprint=partial(_fingerprint, found.paths()) if found else of_nothing,
    )


def layouts(root: str | None) -> list[Layout]:
    """Return the possible locations of the files, in search order. FashionMNIST/raw is where torchvision puts them."""
    folders = [*([DEBIAN] if root is None else []), base(root), base(root) / "FashionMNIST/raw"]
    return [Layout(folder, files) for folder in folders for files in (FILES, UNPACKED)]


def _fingerprint(paths: list[Path]) -> str | None:
    """Hash the content, because other datasets, such as KMNIST, have the same file names and sizes."""
    return unless_published(map(_checksum, paths), PUBLISHED)


def _checksum(path: Path) -> int:
    """Return the CRC-32 of a file's uncompressed content. A gzip file stores it at its end."""
    if path.suffix != ".gz":
        return zlib.crc32(path.read_bytes())
    with path.open("rb") as file:
        file.seek(-8, os.SEEK_END)
        return int.from_bytes(file.read(4), "little")


def _read_samples(found: Layout | None, place: int, count: int, key: str, wanted: int | None) -> Batch:
    """Read the first `wanted` samples. `place` is the index of their image file in FILES."""
    if found is None:
        return first(blank(count, (1, 28, 28), 10), wanted, key)
    images, labels = found.paths()[place : place + 2]
    y = _read_idx(labels, (count,))
    if y.max() > 9:
        raise corrupt(labels, f"label {y.max()} is outside 0..9", REMEDY)
    # A training process skips the other images, because unpacking them takes longer than some runs.
    x = _read_idx(images, (count, 28, 28), wanted if found_whole.get() else None)
    return first((torch.from_numpy(x).view(-1, 1, 28, 28), torch.from_numpy(y.astype(np.int64))), wanted, key)


def _read_idx(path: Path, shape: tuple[int, ...], wanted: int | None = None) -> np.ndarray:
    """Read the first `wanted` rows of an idx file: bytes 0, 0, 8, the number of dimensions, their sizes, the data."""
    start = 4 + 4 * len(shape)
    part = shape if wanted is None or not 1 <= wanted < shape[0] else (wanted, *shape[1:])
    length = start + math.prod(part)
    try:
        with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as file:
            content = bytearray(file.read(-1 if part == shape else length))
    except (OSError, EOFError, zlib.error) as error:
        raise corrupt(path, error, REMEDY) from error
    if content[:4] != bytes([0, 0, 8, len(shape)]):
        raise corrupt(path, f"starts with {content[:4].hex()}, not with an idx header", REMEDY)
    sizes = tuple(np.frombuffer(content[4:start], ">u4").tolist())
    if sizes != shape or len(content) != length:
        raise corrupt(path, f"holds {len(content) - start} bytes as {sizes}, not {shape}", REMEDY)
    return np.frombuffer(content, np.uint8, offset=start).reshape(part)
