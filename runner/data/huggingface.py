"""Images or tables from Hugging Face's `datasets`, by their name on the hub or from local files.

The launcher decodes them once into arrays in the cache (`hub_samples.py`). A run maps those into memory, so its
processes neither import `datasets` nor ask the hub.
"""

import os
import re
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, cast

import numpy as np

from distsgd.runner.data.dataset import InMemory, check_count
from distsgd.runner.data.files import downloads, found_whole, note
from distsgd.runner.data.fingerprint import of_content, of_large_files
from distsgd.runner.data.hub_settings import ARRAYS, Columns, Part, Source, Splits
from distsgd.runner.data.token_cache import Encoded, cached
from distsgd.runner.errors import ConfigError, require

VERSION = 1  # of the cache's entries


def huggingface(
    *,
    name: str | None = None,
    root: str | None = None,
    subset: str | None = None,
    revision: str | int | None = None,
    inputs: str | int | Sequence[str | int] | None = None,
    ignore: str | int | Sequence[str | int] = (),
    label: str | int | None = None,
    regression: bool = False,
    client: str | int | None = None,
    train_split: str | None = None,
    test_split: str | None = None,
    held_out: float = 0.1,
    separator: str | None = None,
    size: int | None = None,
    augment: bool = False,
    flip: bool = False,
    most_clients: int | None = None,
    train_samples: int | None = None,
    test_samples: int | None = None,
) -> InMemory:
    """Load images or a table. conf/dataset/huggingface.yaml explains the arguments."""
    require(0 < held_out < 1, "dataset.held_out", held_out, "must be above 0 and below 1")
    require(size is None or size >= 1, "dataset.size", size, "must be a number of pixels, or null")
    require(separator is None or len(separator) == 1, "dataset.separator", separator, "must be one character")
    has_clients = most_clients is None or client is not None
    require(
        has_clients, "dataset.most_clients", most_clients, "needs clients", "name their column: dataset.client=NAME"
    )
    source = Source(name, _place(name, root), subset, _text(revision), separator)
    columns = Columns(_texts(inputs), _texts(ignore), _text(label), _text(client), regression, size)
    train, test, about = _decoded(source, columns, Splits(train_split, test_split, held_out))
    for key, is_asked in (("augment", augment), ("flip", flip)):
        require(not is_asked or train.samples.ndim == 4, f"dataset.{key}", True, "is for images", "leave it out")
    if most_clients is not None:
        train, test = _of_some_clients(train, test, most_clients)
    train, test = _spread(train, train_samples, "train_samples"), _spread(test, test_samples, "test_samples")
    note(f"{source}: {about['told']}")
    dataset = InMemory(
        (train.samples, train.labels),
        (test.samples, test.labels),
        classes=about["classes"],
        **about["pixels"],
        crop_padding=max(1, train.samples.shape[2] // 8) if augment else 0,
        flip=flip,
        fingerprint=lambda: about["fingerprint"],
        clients=(train.clients, test.clients if len(test.clients) else None) if len(train.clients) else None,
    )
    if about["class_names"]:
        dataset.class_names = about["class_names"]
    return dataset


def _text(value: str | int | None) -> str | None:
    """A name on the command line may look like a number."""
    return None if value is None else str(value)


def _texts(value: str | int | Sequence[str | int] | None) -> list[str]:
    return [str(value)] if isinstance(value, str | int) else [*map(str, value or ())]


def _place(name: str | None, root: str | None) -> Path | None:
    """Return the local file or folder, or None for a name on the hub."""
    if (name is None) == (root is None):
        remedy = "set either dataset.name, such as ylecun/mnist, or dataset.root to a file or folder"
        raise ConfigError("dataset", "huggingface", "needs one source of its data", remedy)
    if root is None:
        is_path = str(name).startswith(("/", ".", "~")) or Path(str(name)).exists()
        require(not is_path, "dataset.name", name, "is a path, and no name on the hub", f"write dataset.root={name}")
        is_name = re.fullmatch(r"([\w.-]+/)?[\w.-]+", str(name))
        require(is_name, "dataset.name", name, "is no name on the hub", "write it like ylecun/mnist")
        return None
    place = Path(root).expanduser().absolute()
    require(
        os.access(place, os.R_OK), "dataset.root", root, "is no readable file or folder", "the hub's are dataset.name"
    )
    return place


def _content(place: Path) -> str:
    """Hash the names and the content of the files, which are read only if they have changed."""
    files = [] if place.is_dir() else [place]
    for folder, folders, names in place.walk(follow_symlinks=True):
        folders[:] = sorted(each for each in folders if not each.startswith("."))
        files += [folder / each for each in sorted(names) if not each.startswith(".")]
    names = [str(each.relative_to(place)) for each in files] if place.is_dir() else place.suffixes
    return of_content(names, of_large_files(files, by_folder=True))


def _decoded(source: Source, columns: Columns, splits: Splits) -> tuple[Part, Part, dict[str, Any]]:
    def decode() -> Encoded:
        if source.place is None and found_whole.get():
            raise source.refusal("is not in this machine's cache", "set DISTSGD_CACHE to a folder that all nodes share")
        if source.place is None and not downloads.get():
            raise source.refusal("is not in the cache, and a dry run downloads nothing", "first train for steps=1")
        is_installed = (spec := find_spec("datasets")) is not None and spec.origin is not None  # not ./datasets/
        require(is_installed, "dataset", "huggingface", "needs the package datasets", "pip install 'distsgd[datasets]'")
        from distsgd.runner.data.hub_samples import encoded

        return encoded(source, columns, splits)

    content = source.place and _content(source.place)
    key = of_content(VERSION, content, source._replace(place=None), columns, splits)
    entry = cached(key, decode, ARRAYS, what="samples")
    # torch copies an array that it may not write. It shares this kind, and so do all processes of a machine.
    arrays = [np.load(str(cast("np.memmap", each).filename), mmap_mode="c") for each in entry.arrays]
    return Part(*arrays[:3]), Part(*arrays[3:]), entry.about


def _of_some_clients(train: Part, test: Part, count: int) -> tuple[Part, Part]:
    clients = np.unique(train.clients)
    problem = f"must be from 1 to {len(clients):,}, the number of clients, or null"
    require(1 <= count <= len(clients), "dataset.most_clients", count, problem)
    dropped = np.random.default_rng(0).permutation(clients)[count:]
    if len(test.clients):
        test = test.at(~np.isin(test.clients, dropped))
    require(len(test.labels), "dataset.most_clients", count, "leaves no test samples", "keep more clients")
    return train.at(~np.isin(train.clients, dropped)), test


def _spread(part: Part, count: int | None, key: str) -> Part:
    """Take evenly spread samples, because many datasets are sorted by class or client."""
    check_count(count, len(part.labels), key)
    return part if count is None else part.at(np.arange(count) * len(part.labels) // count)
