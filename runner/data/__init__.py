"""Data sets and which sample when. Nothing heavy is imported before a data set is made."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from distsgd.runner.build import build
from distsgd.runner.data.files import downloads, found_whole
from distsgd.runner.errors import ConfigError

if TYPE_CHECKING:
    from distsgd.runner.data.dataset import Dataset

LOADERS = 4
"""The most loader processes that dataset.loader_processes=null starts for one training process."""


def prepare(node: Mapping[str, Any], *, dry_run: bool = False) -> Dataset:
    """The data set of conf/dataset, in the launching process: it may download, if dataset.download says so.

    What can be wrong with the data is found here, before anything is launched: small sets are read completely,
    of ImageNet the names of all images.

    Args:
        dry_run: download nothing; in place of data that are missing come blank ones of their form.

    Raises:
        ConfigError: missing, incomplete or corrupt data, or an option that is wrong.
    """
    if dry_run and node.get("download") and not str(node["_target_"]).startswith("distsgd.runner.data."):
        node = {**node, "download": False}  # what others download, they do without asking us
    from distsgd.runner.randomness import kept_generators, seed_generators

    token = downloads.set(not dry_run)
    try:
        with kept_generators():  # what a user's code draws from them is the same in each process
            seed_generators(0, "data")
            made = build(node, "dataset")
    finally:
        downloads.reset(token)
    if not all(hasattr(made, name) for name in ("batches", "test_batches", "to")):
        raise ConfigError(
            f"dataset._target_={node['_target_']}: makes a {type(made).__name__}; have it return distsgd.runner.data."
            "dataset.InMemory((images, labels), (test_images, test_labels), classes=..., mean=[...], std=[...])"
        )
    return made  # type: ignore[no-any-return]


def load(node: Mapping[str, Any]) -> Dataset:
    """`prepare` on a rank: it never downloads, and where it can reads no more than the samples asked for."""
    token = found_whole.set(True)
    try:
        return prepare({**node, "download": False} if "download" in node else node)
    finally:
        found_whole.reset(token)
