"""What `dataset=huggingface` is asked to read, and what it gets. conf/dataset/huggingface.yaml explains the fields."""

from pathlib import Path
from typing import NamedTuple

import numpy as np

from distsgd.runner.errors import DataError


class Source(NamedTuple):
    name: str | None
    place: Path | None
    subset: str | None
    revision: str | None
    separator: str | None

    def __str__(self) -> str:
        return str(self.place.name if self.place else self.name)

    def refusal(self, problem: str, remedy: str = "") -> DataError:
        return DataError("dataset.root" if self.place else "dataset.name", self.place or self.name, problem, remedy)


class Columns(NamedTuple):
    inputs: list[str]
    ignored: list[str]
    label: str | None
    client: str | None
    regression: bool
    size: int | None


class Splits(NamedTuple):
    train: str | None
    test: str | None
    held_out: float


class Part(NamedTuple):
    """The training or the test set."""

    samples: np.ndarray
    labels: np.ndarray
    clients: np.ndarray  # empty if they are unknown

    def at(self, places: np.ndarray) -> Part:
        return Part(*(each[places] if len(each) else each for each in self))


ARRAYS = [f"{part}_{field}.npy" for part in ("train", "test") for field in Part._fields]
