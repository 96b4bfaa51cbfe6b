"""The samples that an evaluation scores: held-out ones, and some of those that the run trains on.

The held-out samples are the test set. With `evaluation.validation` they are a part of the training set instead, which
the run then leaves out. That part depends only on the data, so all methods, rates and seeds get the same one.
"""

import math
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from typing import Any

import torch
from torch import Tensor

from distsgd.runner.data.dataset import Batch, Dataset, InMemory, batch_ranges
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.data.tokens import MOST_LOGITS
from distsgd.runner.problems.randomness import shuffled

MOST_KEPT = 2**25  # values


def validation_samples(dataset: Dataset, share: float) -> Tensor:
    """Return the numbers of the validation samples: a share of the training set, but no more than the test set has."""
    size = dataset.train_size
    count = max(1, min(round(share * size), dataset.test_size))
    if _is_text(dataset):
        return torch.arange(size - count, size)
    return shuffled(torch.arange(count), size, 0, "validation").sort().values


def trained_samples(dataset: Dataset, share: float) -> Tensor:
    """Return the numbers of the training samples that the validation leaves, in order."""
    held = validation_samples(dataset, share)
    if _is_text(dataset):  # each epoch shifts the samples, so the last one would reach into the validation's first
        return torch.arange(max(0, int(held[0]) - 1))
    return torch.ones(dataset.train_size, dtype=torch.bool).index_fill_(0, held, False).nonzero()[:, 0]


def _is_text(dataset: Dataset) -> bool:
    return len(dataset.shape) == 1


class Scored:
    """The batches of a run's evaluations. `settings` is `evaluation` of conf/config.yaml."""

    def __init__(self, dataset: Dataset, settings: Mapping[str, Any]) -> None:
        self.dataset = dataset
        self.batch_size = settings["batch_size"]
        share = settings.get("validation")
        self.validation = validation_samples(dataset, share) if share else None
        kept = trained_samples(dataset, share) if share else None
        size = dataset.train_size if kept is None else len(kept)
        wanted = settings.get("train_samples", 0)
        count = min(size, dataset.test_size if wanted is None else wanted)
        places = shuffled(torch.arange(count), size, 0, "training loss").sort().values
        self.training = places if kept is None else kept[places]
        self._left = kept
        self._kept: dict[bool, list[Batch]] = {}

    def held_out(self, part: int, parts: int) -> Iterator[Batch]:
        """Yield the batches of one of `parts` parts of the test set, or of the validation samples."""
        if self.validation is None:
            return self.dataset.test_batches(self.batch_size, part, parts)
        return self.batches(self.validation, part, parts)

    def some_held_out(self, places: Tensor) -> Iterator[Batch]:
        """Yield the batches of the held-out samples at these ascending places."""
        if self.validation is not None:
            yield from self.batches(self.validation[places])
        elif isinstance(self.dataset, InMemory) and type(self.dataset).test_batches is InMemory.test_batches:
            yield from map(self.dataset.test_batch, places.split(self.batch_size))
        else:  # other test sets can only be read in order
            for inputs, labels in self.held_out(0, 1):
                own, places = places[places < len(labels)], places[places >= len(labels)] - len(labels)
                if len(own):
                    yield inputs[own], labels[own]

    @property
    def all_training(self) -> Tensor:
        """The numbers of all samples that the validation leaves."""
        return torch.arange(self.dataset.train_size) if self._left is None else self._left

    def trained(self, part: int, parts: int) -> Iterator[Batch]:
        """Yield the batches of one part of the samples that give the training loss."""
        return self.batches(self.training, part, parts)

    def whole(self, are_trained: bool) -> Iterable[Batch]:
        """Return all batches of `trained` or `held_out`, which nobody may change. Small sets are prepared only once."""
        batches = self._kept.get(are_trained) or (self.trained if are_trained else self.held_out)(0, 1)
        count = len(self.training) if are_trained else self.dataset.test_size
        if isinstance(self.dataset, InMemory) and count * math.prod(self.dataset.shape) <= MOST_KEPT:
            batches = self._kept[are_trained] = [*batches]
        return batches

    def batches(self, numbers: Tensor, part: int = 0, parts: int = 1, size: int | None = None) -> Iterator[Batch]:
        """Yield the batches of one part of these training samples, without augmentation."""
        dataset = self.dataset
        size = size or self.batch_size
        if _is_text(dataset):
            size = max(1, min(size, MOST_LOGITS // (dataset.shape[0] * dataset.classes)))
        listed = [numbers[each.start : each.stop] for each in batch_ranges(len(numbers), size, part, parts)]
        if not listed:
            return
        if hasattr(type(dataset), "without_augmentation"):  # a wrapper may only forward the attribute
            dataset = dataset.without_augmentation()  # type: ignore[attr-defined]
        with closing(dataset.batches(Listed(listed), 0, 0)) as batches:
            yield from map(batches, range(len(listed)))


class Listed(Sampler):
    """A sampler of given batches, for a single rank."""

    def __init__(self, batches: list[Tensor]) -> None:
        self.batches = batches
        self.seed = 0
        self.ranks = 1
        self.batch_size = len(batches[0])
        self.iterations_per_epoch = len(batches)
        self.last_draw = len(batches) - 1  # see `Limited`

    def indices(self, rank: int, draw: int) -> Tensor:
        return self.batches[draw % len(self.batches)]  # a user's loader may ask beyond the end


class Renumbered(Sampler):
    """A sampler for a part of the training set. Sample i of `base` is sample `numbers[i]` of the whole set."""

    def __init__(self, base: Sampler, numbers: Tensor) -> None:
        self.base = base
        self.numbers = numbers

    def __getattr__(self, name: str) -> Any:
        return getattr(super().__getattribute__("base"), name)

    def epoch_of(self, draw: int) -> int:
        return self.base.epoch_of(draw)

    def indices(self, rank: int, draw: int) -> Tensor:
        return self.numbers[self.base.indices(rank, draw)]

    def indices_of(self, ranks: range, draw: int) -> Tensor:
        indices_of = getattr(type(self.base), "indices_of", Sampler.indices_of)  # a user's sampler may have any class
        return self.numbers[indices_of(self.base, ranks, draw)]
