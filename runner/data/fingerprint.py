"""Fingerprints: short hashes that identify data by their content, wherever the files are."""

import hashlib
import json
import os
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data.files import bad_file
from distsgd.runner.data.folders import Listing
from distsgd.runner.data.pictures import Findings, try_some

MOST_BYTES = 1 << 28  # hashing this much takes a quarter of a second; larger datasets are sampled evenly
MOST_FILES = 1000  # the number of images whose content is hashed
READERS = 16  # threads; a network file system serves many requests as fast as one


def of_content(*parts: object) -> str:
    """Hash strings, numbers and lists of them to 12 hexadecimal digits."""
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:12]


def of_nothing() -> None:
    """Return None: built-in and synthetic data need no fingerprint."""


def of_tensors(*tensors: Tensor) -> str:
    """Hash the shapes, dtypes and content of tensors. Large tensors contribute only every n-th row."""
    step = max(1, -(-sum(tensor.nbytes for tensor in tensors) // MOST_BYTES))
    parts: list[object] = []
    for tensor in tensors:
        rows = tensor[::step] if tensor.dim() > 1 else tensor  # labels are small, so hash them all
        content = rows.detach().cpu().contiguous().view(-1).view(torch.uint8).numpy().data
        parts.append([list(tensor.shape), str(tensor.dtype), hashlib.sha256(content).hexdigest()])
    return of_content(*parts)


def of_files(paths: Iterable[Path | str], most_bytes: int | None = None) -> list[tuple[int, str]]:
    """Return each file's size and the SHA-256 of its first `most_bytes` (by default, of the whole file)."""

    def hash_file(path: Path | str) -> tuple[int, str]:
        try:
            with Path(path).open("rb") as file:
                return os.fstat(file.fileno()).st_size, hashlib.sha256(file.read(most_bytes)).hexdigest()
        except OSError as error:
            raise bad_file(path, f"cannot be read ({error.strerror})") from error

    with ThreadPoolExecutor(READERS) as pool:
        return list(pool.map(hash_file, paths))


def unless_published(parts: Iterable[object], *published: str) -> str | None:
    """Hash `parts`, but return None if they belong to a dataset as its authors published it."""
    fingerprint = of_content(*parts)
    return None if fingerprint in published else fingerprint


def examined(listing: Listing) -> tuple[str, Findings]:
    """Hash the names of all images and the content of a sample. Also return what that sample showed."""
    paths = listing.some(MOST_FILES)
    contents = of_files(paths, MOST_BYTES // len(paths))
    return of_listing(listing, contents), try_some(paths)


def of_listing(listing: Listing, contents: object) -> str:
    """Hash the classes and names of all images, together with a description of their content."""
    parts: list[object] = [listing.classes]
    for images in (listing.train, listing.val):
        parts += [hashlib.sha256(images.names.tobytes()).hexdigest(), np.bincount(images.labels).tolist()]
    return of_content(*parts, contents)
