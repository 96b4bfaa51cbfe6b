"""Fingerprints: short hashes that identify data by their content, wherever the files are."""

import hashlib
import json
import os
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from distsgd.core.resources import cores
from distsgd.runner.data.files import bad_file
from distsgd.runner.data.folders import Listing
from distsgd.runner.data.pictures import Findings, try_some
from distsgd.runner.problems import hashes
from distsgd.runner.problems.hashes import READERS, Whole, sampled

MOST_BYTES = 1 << 28  # the size of the sample of large data: see `hashes.Whole`
MOST_FILES = 1000  # the number of images in that sample
BLOCK = 1 << 24  # bytes that one thread hashes at a time


def of_content(*parts: object) -> str:
    """Hash strings, numbers and lists of them to 12 hexadecimal digits."""
    found = hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:12]
    if any(isinstance(part, Whole) for part in parts):
        return Whole.of(found, of_content(*(part.sampled if isinstance(part, Whole) else part for part in parts)))
    return found


def completed(of_sample: str, of_all: object) -> str:
    """Return the fingerprint of large data, given that of their sample and a hash of all of them."""
    return Whole.of(of_content(str(of_sample), of_all), sampled(of_sample))


def of_nothing() -> None:
    """Return None: built-in and synthetic data need no fingerprint."""


def of_tensors(*tensors: Tensor) -> str:
    """Hash the shapes, dtypes and content of tensors."""
    step = max(1, -(-sum(tensor.nbytes for tensor in tensors) // MOST_BYTES))
    parts: list[object] = []
    for tensor in tensors:
        rows = tensor[::step] if tensor.dim() > 1 else tensor
        parts.append([list(tensor.shape), str(tensor.dtype), _of_block(rows)])
    found = of_content(*parts)
    is_whole = step == 1 or all(tensor.dim() <= 1 for tensor in tensors)
    return found if is_whole else completed(found, of_arrays(tensors))


def of_arrays(arrays: Iterable[Tensor | np.ndarray]) -> list[str]:
    """Hash arrays in blocks of rows, so that none is copied whole."""
    blocks = []
    for array in arrays:
        rows = max(1, BLOCK // max(1, array[:1].nbytes))
        blocks += [array[at : at + rows] for at in range(0, len(array), rows)]
    with ThreadPoolExecutor(cores()) as pool:
        return [*pool.map(_of_block, blocks)]


def _of_block(block: Tensor | np.ndarray) -> str:
    if isinstance(block, Tensor):
        block = block.detach().cpu().contiguous().view(-1).view(torch.uint8).numpy()
    return hashlib.sha256(np.ascontiguousarray(block).data).hexdigest()


def of_files(paths: Iterable[Path | str], most_bytes: int | None = None) -> list[tuple[int, str]]:
    """Return each file's size and the SHA-256 of its first `most_bytes` (by default, of the whole file)."""

    def hash_file(path: Path | str) -> tuple[int, str]:
        with Path(path).open("rb") as file:
            return os.fstat(file.fileno()).st_size, hashlib.sha256(file.read(most_bytes)).hexdigest()

    with _reading(), ThreadPoolExecutor(READERS) as pool:
        return list(pool.map(hash_file, paths))


def of_large_files(paths: Sequence[Path | str], *, by_folder: bool = False) -> str:
    """Hash the content of files, which are read only if they have changed."""
    with _reading():
        return hashes.of_all(paths, by_folder=by_folder)


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise bad_file(error.filename or "a file", f"cannot be read ({error.strerror})") from error


def unless_published(parts: Iterable[object], *published: str) -> str | None:
    """Hash `parts`, but return None if they belong to a dataset as its authors published it."""
    fingerprint = of_content(*parts)
    return None if fingerprint in published else fingerprint


def examined(listing: Listing) -> tuple[str, Findings]:
    """Hash the names and the content of all images, and say what a sample shows. Refuse a damaged image in it."""
    paths = listing.some(MOST_FILES)
    contents = of_files(paths, most := MOST_BYTES // len(paths))
    found, findings = of_listing(listing, contents), try_some(paths)
    if len(paths) < listing.size or any(size > most for size, _ in contents):
        found = completed(found, of_large_files(listing.paths(), by_folder=True))
    return found, findings


def of_listing(listing: Listing, contents: object) -> str:
    """Hash the classes and names of all images, together with a description of their content."""
    parts: list[object] = [listing.classes]
    for images in (listing.train, listing.val):
        parts += [hashlib.sha256(images.names.tobytes()).hexdigest(), np.bincount(images.labels).tolist()]
    return of_content(*parts, contents)
