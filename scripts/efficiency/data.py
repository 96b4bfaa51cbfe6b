"""The data of the trainings: Debian's dict-gcide and dataset-fashion-mnist."""

import gzip
from functools import cache
from typing import NamedTuple

import torch
from torch import Tensor, nn

HELD_OUT = 4096  # the first rows of all data


class Batch(NamedTuple):
    """A request for samples. The training draws them with torch's global generator."""

    size: int
    is_held_out: bool = False

    def rows(self, total: int) -> Tensor:
        return torch.arange(self.size) if self.is_held_out else torch.randint(HELD_OUT, total, [self.size])


@cache
def letters(length: int) -> Tensor:
    """Return shuffled rows of a dictionary's text."""
    with gzip.open("/usr/share/dictd/gcide.dict.dz") as file:
        text = " ".join(file.read(6_000_000).decode("ascii", "ignore").split())
    tokens = torch.frombuffer(bytearray(text.encode()), dtype=torch.uint8)
    rows = tokens[: len(tokens) // length * length].view(-1, length).long()
    return rows[torch.randperm(len(rows), generator=torch.Generator())]


@cache
def images() -> tuple[Tensor, Tensor]:
    """Return Fashion-MNIST with 14 x 14 pixels from 0 to 1, and its labels."""

    def read(name: str, header: int) -> Tensor:
        with gzip.open(f"/usr/share/datasets/fashion-mnist/train-{name}-ubyte.gz") as file:
            return torch.frombuffer(bytearray(file.read()), dtype=torch.uint8)[header:]

    return nn.functional.avg_pool2d(read("images-idx3", 16).view(-1, 1, 28, 28) / 255, 2), read("labels-idx1", 8).long()
