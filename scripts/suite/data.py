"""The data of the trainings: Debian's dict-gcide and dataset-fashion-mnist."""

import gzip
import re
from collections import Counter
from functools import cache
from typing import NamedTuple

import torch
from torch import Tensor, nn
from trainings.auto_tasks import clothes

HELD_OUT = 4096  # the first rows of all data


class Batch(NamedTuple):
    """A request for samples. The training draws them with torch's global generator."""

    size: int
    is_held_out: bool = False
    worker: int = 0
    workers: int = 1

    def rows(self, total: int) -> Tensor:
        return torch.arange(self.size) if self.is_held_out else torch.randint(HELD_OUT, total, [self.size])

    def unequal_rows(self, order: Tensor, own_share: float) -> Tensor:
        """Draw `own_share` of the rows from this worker's part of `order`, and the others from all rows."""
        if self.is_held_out:
            return torch.arange(self.size)
        own, rows = order.tensor_split(self.workers)[self.worker], self.rows(HELD_OUT + len(order))
        return torch.where(torch.rand(self.size) < own_share, own[torch.randint(len(own), [self.size])], rows)


@cache
def _dictionary_text() -> str:
    with gzip.open("/usr/share/dictd/gcide.dict.dz") as file:
        return " ".join(file.read(6_000_000).decode("ascii", "ignore").split())


def _shuffled_rows(tokens: Tensor, length: int) -> Tensor:
    rows = tokens[: len(tokens) // length * length].view(-1, length).long()
    return rows[torch.randperm(len(rows), generator=torch.Generator())]


@cache
def letters(length: int) -> Tensor:
    return _shuffled_rows(torch.frombuffer(bytearray(_dictionary_text().encode()), dtype=torch.uint8), length)


@cache
def words(vocabulary: int, length: int) -> Tensor:
    """Return rows of the most common words, as numbers. All other words are left out."""
    found = re.findall(r"[a-z]+", _dictionary_text().lower())
    numbers = {word: number for number, (word, _) in enumerate(Counter(found).most_common(vocabulary))}
    return _shuffled_rows(torch.tensor([numbers[word] for word in found if word in numbers]), length)


@cache
def tokens(tokenizer: str, length: int) -> Tensor:
    from transformers import AutoTokenizer  # it takes seconds to import

    encode = AutoTokenizer.from_pretrained(tokenizer).backend_tokenizer.encode
    return _shuffled_rows(torch.tensor(encode(_dictionary_text()[:1_200_000]).ids), length)


@cache
def images() -> tuple[Tensor, Tensor]:
    """Return Fashion-MNIST with 14 x 14 pixels from 0 to 1, and its labels."""
    pixels, labels = clothes()
    return nn.functional.avg_pool2d(pixels / 255, 2), labels


@cache
def by_label() -> Tensor:
    return HELD_OUT + images()[1][HELD_OUT:].argsort(stable=True)
