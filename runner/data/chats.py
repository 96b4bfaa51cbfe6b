"""The dataset of chats. Each sample is one chat, and only the tokens of its answers have labels."""

import copy
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Self

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data import chat_encoding, leaks
from distsgd.runner.data.dataset import Batch, Batches, batch_ranges, check_count
from distsgd.runner.data.files import note
from distsgd.runner.data.fingerprint import of_content
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.data.text_files import Split
from distsgd.runner.data.tokens import MOST_LOGITS, Numbers
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.machine.devices import on_device
from distsgd.runner.problems.losses import IGNORED, Weighted


class Chats:
    """A `Dataset`. A batch is as long as its longest chat. Padding follows the tokens, so it changes no prediction."""

    judged_by = "loss"

    def __init__(
        self,
        files: Split,
        settings: chat_encoding.Settings,
        *,
        held_out: float,
        train_samples: int | None = None,
        test_samples: int | None = None,
        evaluated_samples: int | None = None,
    ) -> None:
        require(settings.length >= 2, "dataset.length", settings.length, "must be 2 or more tokens")
        require(0 < held_out < 1, "dataset.held_out", held_out, "must be between 0 and 1, such as 0.1")
        if evaluated_samples is not None and evaluated_samples < 1:
            raise ConfigError("dataset.evaluated_samples", evaluated_samples, "must be 1 or more, or null for all")
        (self.tokens, self.trained, ends), about, _ = chat_encoding.encoded(files, settings)
        self.classes, self._content = about["classes"], about["content"]
        self.template, self.stops = about["template"], about["stops"]  # what the saved model needs beside its own
        self.new_marks = about["new_marks"]  # the template's tokens, if the model has not learnt them
        self.starts, self.lengths = np.concatenate([[0], ends[:-1]]), np.diff(ends, prepend=0)
        self.labelled = np.add.reduceat(self.trained, self.starts, dtype=np.int64)
        available = about["held_out"] or max(1, round(len(ends) * held_out))
        problem = "has too few chats to hold some out and train on the rest"
        require(available < len(ends), "dataset.root", files.train[0], problem, "add chats")
        check_count(train_samples, len(ends) - available, "train_samples")
        check_count(test_samples, available, "test_samples")
        self.train_size: int = train_samples or len(ends) - available
        self.test_size: int = test_samples or min(available, evaluated_samples or available)
        spread = np.arange(self.test_size) * (test_samples or available) // self.test_size
        self._held_out = slice(len(ends) - available, len(ends) - available + (test_samples or available))
        self.evaluated = len(ends) - available + spread
        self.shape = (int(self.lengths.max()),)
        self.tokens_per_sample = round(float(self.lengths[: self.train_size].mean()))
        self._device = torch.device("cpu")
        for remark in about["notes"]:
            note(remark)
        some = "" if self.test_size == available else f"{self.test_size:,} of "
        note(f"{self.train_size:,} chats are trained; evaluation uses {some}the {available:,} that are held out")

    @property
    def train_labels(self) -> Tensor:
        """Each chat is a document of its own."""
        return torch.arange(self.train_size)

    def fingerprint(self) -> str:
        return of_content(self._content, self.train_size, self.evaluated.tolist())

    def leaked(self) -> str:
        """Say how many held-out chats are trained too. Return "" if they are few."""

        def keys(part: slice) -> leaks.Keys:
            chats = (
                self.tokens[at : at + size] for at, size in zip(self.starts[part], self.lengths[part], strict=True)
            )
            return np.fromiter((leaks.key_of(chat.tobytes()) for chat in chats), np.uint64)

        data = [self.fingerprint(), self.shape, self._held_out]
        return leaks.once(data, lambda: leaks.of_keys(keys(slice(self.train_size)), keys(self._held_out)))

    def to(self, device: str | torch.device | None = None, dtype: torch.dtype | None = None) -> Self:
        other = copy.copy(self)
        other._device = self._device if device is None else torch.device(device)
        return other

    def batches(self, sampler: Sampler, rank: int, seed: int) -> Batches:
        return _Batches(self, sampler, rank)

    def test_batches(self, batch_size: int, part: int = 0, parts: int = 1) -> Iterator[Batch]:
        size = max(1, min(batch_size, MOST_LOGITS // (self.shape[0] * self.classes)))
        for indices in batch_ranges(self.test_size, size, part, parts):
            yield self.batch(self.evaluated[indices.start : indices.stop])

    def batch(self, numbers: Numbers) -> Batch:
        """Return these chats' tokens and labels, both (B, T)."""
        inputs = np.zeros((len(numbers), self.lengths[numbers].max()), dtype=np.int64)
        labels = np.full_like(inputs, IGNORED)
        for row, (start, length) in enumerate(zip(self.starts[numbers], self.lengths[numbers], strict=True)):
            inputs[row, :length] = self.tokens[start : start + length]
            is_trained = self.trained[start + 1 : start + length]
            labels[row, : length - 1] = np.where(is_trained, inputs[row, 1:length], IGNORED)
        return on_device(torch.from_numpy(inputs), self._device), on_device(torch.from_numpy(labels), self._device)


@dataclass(eq=False)
class _Batches:
    """Every token of a step weighs the same, whichever rank has it. Each rank can tell what the others draw."""

    chats: Chats
    sampler: Sampler
    rank: int

    def __call__(self, draw: int) -> Batch:
        batch = self.chats.batch(self.sampler.indices(self.rank, draw).numpy())
        ranks = range(self.sampler.ranks) if hasattr(self.sampler, "ranks") else [self.rank]  # a queue has no steps
        everyones = torch.cat([self.sampler.indices(rank, draw) for rank in ranks]).numpy()
        return Weighted.of(batch, int(self.chats.labelled[everyones].sum()) / len(ranks))

    def close(self) -> None:
        pass
