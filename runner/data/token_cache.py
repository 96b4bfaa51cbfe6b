"""The cache of encoded texts. Each entry is a folder, whose arrays all processes of a run map into memory."""

from __future__ import annotations

import hashlib
import json
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from distsgd.runner.data.files import found_whole, notes
from distsgd.runner.errors import DataError

ARRAYS = ("train.npy", "test.npy", "documents.npy")


class Encoded(NamedTuple):
    """An encoded text."""

    arrays: list[np.ndarray[Any, Any]]
    """In the order of ARRAYS."""
    about: dict[str, Any]
    tokenizer: bytes
    """The content of its tokenizer.json."""


def cached(key: str, encode: Callable[[], Encoded]) -> Encoded:
    """Return the entry with this key. If it is missing or damaged, `encode` makes it.

    Raises:
        DataError: the cache cannot be written.
    """
    base = os.environ.get("DISTSGD_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache", "distsgd")
    with _writing(Path(base)):
        folder = Path(base).expanduser() / "tokens" / key
    with suppress(OSError, ValueError, EOFError, KeyError, TypeError):
        return _read(folder)
    with _writing(folder.parent):  # fail before the encoding, which can take minutes
        folder.parent.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=folder.parent).close()
        if folder.exists():
            notes[f"The cached tokens in {folder} were damaged, so the text was encoded again"] = None
    encoded = encode()
    with _writing(folder.parent):
        _write(folder, encoded)
        return _read(folder)


@contextmanager
def _writing(place: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, RuntimeError) as error:  # the second: the user has no home folder
        raise DataError(
            f"cannot write the encoded text to {place} ({getattr(error, 'strerror', None) or error}); set the "
            "environment variable DISTSGD_CACHE to a writable folder with free space"
        ) from error


def _checksum(folder: Path, about: dict[str, Any]) -> str:
    whole = hashlib.sha256(json.dumps(about).encode())
    for name in ARRAYS:
        with (folder / name).open("rb") as file:
            whole.update(hashlib.file_digest(file, "sha256").digest())
    return whole.hexdigest()


def _read(folder: Path) -> Encoded:
    about = dict(json.loads((folder / "about.json").read_bytes()))
    checksum = about.pop("checksum")
    if not found_whole.get() and checksum != _checksum(folder, about):
        raise ValueError(f"the cached tokens in {folder} are damaged; delete that folder")
    arrays = [np.load(folder / name, mmap_mode="r") for name in ARRAYS]
    return Encoded(arrays, about, (folder / "tokenizer.json").read_bytes())


def _write(folder: Path, encoded: Encoded) -> None:
    """Each file appears by rename, about.json last, so several processes may write one entry at the same time."""
    with tempfile.TemporaryDirectory(dir=folder.parent) as scratch:
        new = Path(scratch)
        for name, array in zip(ARRAYS, encoded.arrays, strict=True):
            np.save(new / name, array)
        (new / "tokenizer.json").write_bytes(encoded.tokenizer)
        (new / "about.json").write_text(json.dumps(encoded.about | {"checksum": _checksum(new, encoded.about)}))
        folder.mkdir(exist_ok=True)
        for name in (*ARRAYS, "tokenizer.json", "about.json"):
            (new / name).replace(folder / name)
