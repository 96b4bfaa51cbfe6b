"""The cache of encoded texts and decoded samples. An entry is a folder of arrays that all processes map into memory."""

import hashlib
import json
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from distsgd.runner.data.files import found_whole, note
from distsgd.runner.errors import DataError
from distsgd.runner.problems.hashes import cache_folder

ARRAYS = ("train.npy", "test.npy", "documents.npy")


class Encoded(NamedTuple):
    arrays: list[np.ndarray[Any, Any]]  # in the order of their names
    about: dict[str, Any]
    tokenizer: bytes  # the content of tokenizer.json


def cached(key: str, encode: Callable[[], Encoded], names: Sequence[str] = ARRAYS, what: str = "tokens") -> Encoded:
    """Return the entry with this key. If it is missing or damaged, call `encode` to make it."""
    with _writing(cache_folder(), what):
        folder = cache_folder().expanduser() / what / key
    with suppress(OSError, ValueError, EOFError, KeyError, TypeError, RecursionError):
        return _read_entry(folder, names)
    with _writing(folder.parent, what):  # fail before the encoding, which can take minutes
        folder.parent.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=folder.parent).close()
        if folder.exists():
            note(f"The cached {what} in {folder} were damaged, so they were encoded again")
    encoded = encode()
    with _writing(folder.parent, what):
        _write_entry(folder, encoded, names)
        return _read_entry(folder, names)


@contextmanager
def _writing(place: Path, what: str) -> Iterator[None]:
    try:
        yield
    except (OSError, RuntimeError) as error:  # RuntimeError: the user has no home folder
        problem = f"cannot cache the {what} in {place} ({getattr(error, 'strerror', None) or error})"
        remedy = "set this environment variable to a writable folder with free space"
        raise DataError("DISTSGD_CACHE", ..., problem, remedy) from error


def _checksum(folder: Path, about: dict[str, Any], names: Sequence[str]) -> str:
    whole = hashlib.sha256(json.dumps(about).encode())
    for name in names:
        with (folder / name).open("rb") as file:
            whole.update(hashlib.file_digest(file, "sha256").digest())
    return whole.hexdigest()


def _read_entry(folder: Path, names: Sequence[str]) -> Encoded:
    about = dict(json.loads((folder / "about.json").read_bytes()))
    checksum = about.pop("checksum")
    if not found_whole.get() and checksum != _checksum(folder, about, names):
        raise ValueError(f"the cached tokens in {folder} are damaged; delete that folder")
    arrays = [np.load(folder / name, mmap_mode="r") for name in names]
    return Encoded(arrays, about, (folder / "tokenizer.json").read_bytes())


def _write_entry(folder: Path, encoded: Encoded, names: Sequence[str]) -> None:
    """Move each file into place by rename, about.json last, so that several processes can write the same entry."""
    with tempfile.TemporaryDirectory(dir=folder.parent) as scratch:
        new = Path(scratch)
        for name, array in zip(names, encoded.arrays, strict=True):
            np.save(new / name, array)
        (new / "tokenizer.json").write_bytes(encoded.tokenizer)
        (new / "about.json").write_text(json.dumps(encoded.about | {"checksum": _checksum(new, encoded.about, names)}))
        folder.mkdir(exist_ok=True)
        for name in (*names, "tokenizer.json", "about.json"):
            (new / name).replace(folder / name)
