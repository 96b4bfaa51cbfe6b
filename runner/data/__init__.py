"""Datasets, and the order in which workers see their samples. Importing this package does not import torch.

Loaders crop images as bytes (`cropping.py`), and pass them on through a file in memory (`handover.py`). A GPU gets each
image's random box, and scales and flips it (`boxes.py`), because whole images would be twice as many bytes.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from distsgd.core.conf.build import build, locate
from distsgd.runner.data.files import default_loaders, downloads, found_whole
from distsgd.runner.errors import require
from distsgd.runner.problems.randomness import kept_generators, seed_generators
from distsgd.runner.problems.users_errors import refusing

if TYPE_CHECKING:
    from distsgd.runner.data.dataset import Dataset

BUILT_IN = "distsgd.runner.data."
HUGGING_FACE = f"{BUILT_IN}huggingface.huggingface"
LOADERS = 4  # the loader processes that a SLURM task requests cores for, and the most that feed a CPU by default
GPU_LOADERS = 32  # the most that feed a GPU by default


def needs_torchvision(target: object) -> bool:
    """Return whether the dataset with this `_target_` imports torchvision. We assume that a user's dataset does."""
    return not str(target).startswith(BUILT_IN) or str(target).startswith(f"{BUILT_IN}imagenet.")


def prepare(node: Mapping[str, Any], *, dry_run: bool = False) -> "Dataset":
    """Build and check the dataset before the launch, and download it if `dataset.download` is set.

    Small datasets are read completely; image folders are only listed. A dry run downloads nothing, and uses blank
    samples in place of missing data.
    """
    if dry_run and node.get("download") and not str(node["_target_"]).startswith(BUILT_IN):
        node = {**node, "download": False}  # a user's dataset knows nothing of dry runs
    token = downloads.set(not dry_run)
    try:
        with kept_generators(), refusing("dataset._target_", node["_target_"], "fails"):
            locate(node["_target_"], "dataset")  # its module may seed the generators when it is imported
            seed_generators(0, "data")  # a user's code then draws the same random numbers in every process
            dataset: Dataset = build(node, "dataset")
    finally:
        downloads.reset(token)
    is_dataset = all(hasattr(dataset, name) for name in ("batches", "test_batches", "to"))
    remedy = f"have it return {BUILT_IN}dataset.InMemory((images, labels), (test_images, test_labels), classes=...)"
    require(is_dataset, "dataset._target_", node["_target_"], f"makes a {type(dataset).__name__}", remedy)
    for name in ("shape", "classes", "train_size", "test_size", "train_labels"):
        has_it = hasattr(type(dataset), name) or hasattr(dataset, name)
        require(has_it, "dataset._target_", node["_target_"], f"has no `{name}`", "add it: see distsgd.Dataset")
    return dataset


def load(node: Mapping[str, Any], loaders: int | None = None) -> "Dataset":
    """Build the dataset in a training process. Unlike `prepare`, this never downloads and skips the slow checks.

    `loaders` is the number of loader processes to start if `dataset.loader_processes` is null.
    """
    token, loaders_token = found_whole.set(True), default_loaders.set(loaders)
    try:
        return prepare({**node, "download": False} if "download" in node else node)
    finally:
        found_whole.reset(token)
        default_loaders.reset(loaders_token)
