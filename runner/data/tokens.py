"""The dataset for next-token prediction: one long sequence of tokens, cut into samples."""

import copy
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Self

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data import leaks
from distsgd.runner.data.dataset import Batch, Batches, Direct, batch_ranges, check_count
from distsgd.runner.data.fingerprint import completed, of_arrays, of_large_files, of_tensors
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.machine.devices import on_device
from distsgd.runner.problems.randomness import generator

MOST_LOGITS = 1 << 25  # limits the size of an evaluation batch to 128 MB of float32 logits
SAMPLED = 1 << 22  # tokens
Numbers = np.ndarray[Any, Any]


class Row:
    """Several 1-D integer arrays, possibly memory-mapped, that act as one sequence of tokens."""

    def __init__(self, *parts: Numbers) -> None:
        self.parts = parts
        self.ends = np.cumsum([len(part) for part in parts])

    def __len__(self) -> int:
        return int(self.ends[-1])

    def cut(self, place: int) -> tuple["Row", "Row"]:
        """Return the tokens before a position, and the rest."""
        cuts = [(part, max(0, place - int(end) + len(part))) for part, end in zip(self.parts, self.ends, strict=True)]
        return Row(*(part[:at] for part, at in cuts)), Row(*(part[at:] for part, at in cuts))

    def windows(self, begins: Numbers, length: int) -> Numbers:
        """Return the `length` tokens from each of these positions, as (B, length) int64. Read nothing else."""
        if len(self.parts) == 1:
            windows: Numbers = np.lib.stride_tricks.sliding_window_view(self.parts[0], length)[begins]
            return windows.astype(np.int64)
        found = np.empty((len(begins), length), dtype=np.int64)
        for row, begin in zip(found, begins, strict=True):
            filled, which = 0, int(np.searchsorted(self.ends, begin, side="right"))
            while filled < length:
                part = self.parts[which]
                first = int(begin) + filled - int(self.ends[which]) + len(part)
                piece = part[first : first + length - filled]
                row[filled : filled + len(piece)] = piece
                filled, which = filled + len(piece), which + 1
        return found

    def some(self, most: int = SAMPLED) -> Numbers:
        """Return up to `most` tokens in evenly spaced blocks. Reading all of a large file would take minutes."""
        if len(self) <= most:
            return np.concatenate(self.parts)
        block = 1 << 12
        return self.windows(np.linspace(0, len(self) - block, most // block).astype(np.int64), block).reshape(-1)


class Tokens:
    """A `Dataset` of tokens. A sample is `length` tokens, and its labels are the same window moved on by one token.

    Each epoch cuts the training text into samples from a new random offset, and uses no token twice.
    conf/dataset/text.yaml explains the three limits on samples.

    Args:
        classes: the size of the vocabulary.
        documents: the position in `train` where each document starts, in increasing order.
        bytes_per_token: the mean number of UTF-8 bytes per token in `test`, if it is known.
        fingerprint: a function that returns an identifier of the data. By default the tokens are hashed.
        files: the files from which the tokens are mapped. Their hashes are remembered.
        corrections: the corrections that apply to these data (see runner/settings/corrections.py).
    """

    judged_by = "loss"

    def __init__(
        self,
        train: Row,
        test: Row,
        *,
        length: int,
        classes: int,
        documents: Numbers | None = None,
        bytes_per_token: float | None = None,
        fingerprint: Callable[[], str | None] | None = None,
        train_samples: int | None = None,
        test_samples: int | None = None,
        evaluated_samples: int | None = None,
        files: Sequence[Path] = (),
        corrections: Iterable[str] = (),
    ) -> None:
        require(length >= 1, "dataset.length", length, "must be 1 or more tokens")
        if evaluated_samples is not None and evaluated_samples < 1:
            raise ConfigError("dataset.evaluated_samples", evaluated_samples, "must be 1 or more, or null for all")
        for tokens, part, least in ((train, "training", 2 * length), (test, "held-out", length + 1)):
            problem = f"the {part} text has only {len(tokens)} tokens, but this length needs at least {least}"
            require(len(tokens) >= least, "dataset.length", length, problem, "use a smaller length, or more text")
        self.train = _first(train, train_samples, length, length, "train_samples")
        self.test = _first(test, test_samples, length, 1, "test_samples")
        self.length, self.classes = length, classes
        self.documents, self.bytes_per_token, self._identify = documents, bytes_per_token, fingerprint
        self._files = files
        self._available = (len(self.test) - 1) // length
        self._evaluated = min(self._available, evaluated_samples or self._available)
        self.is_sampled = self._evaluated < self._available
        self.corrections = tuple(sorted({*corrections, *(["sampled_evaluation"] if self.is_sampled else [])}))
        self._device = torch.device("cpu")

    @property
    def shape(self) -> tuple[int]:
        return (self.length,)

    @property
    def train_size(self) -> int:
        return len(self.train) // self.length - 1  # leaves room for the epoch's offset

    @property
    def test_size(self) -> int:
        return self._evaluated

    @property
    def train_labels(self) -> Tensor:
        """The number of the document in which each sample starts (at offset 0), as (train_size,) int64."""
        if self.documents is None:
            return torch.zeros(1, dtype=torch.int64).expand(self.train_size)
        begins = np.arange(self.train_size) * self.length
        return torch.from_numpy(np.searchsorted(self.documents, begins, side="right") - 1)

    def fingerprint(self) -> str | None:
        """Return a hash of the tokens and of the number of evaluated samples."""
        return self._fingerprint

    @cached_property
    def _fingerprint(self) -> str | None:
        if self._identify is not None:
            return self._identify()
        sample = [self._evaluated] if self.is_sampled else []
        counts = torch.tensor([len(self.train), len(self.test), self.classes, *sample])
        some = [torch.from_numpy(part.some().astype(np.int64)) for part in (self.train, self.test)]
        found = of_tensors(counts, *some)
        if max(len(self.train), len(self.test)) <= SAMPLED:
            return found
        parts = [*self.train.parts, *self.test.parts]
        return completed(found, of_large_files(self._files) if self._files else of_arrays(parts))

    def leaked(self) -> str:
        """Say how much of the held-out text is in the training text. Return "" if that is little."""
        sizes, width = (len(self.train), len(self.test)), 32 if self.classes <= 256 else 16  # about a short sentence
        check = partial(leaks.of_texts, self.train.windows, sizes[0], self.test.windows, sizes[1], width)
        return leaks.once([self.fingerprint(), sizes], check) if self._identify is None else check()

    def to(self, device: str | torch.device | None = None, dtype: torch.dtype | None = None) -> Self:
        """Return the same dataset with its batches on `device`. Tokens are integers, so `dtype` has no effect."""
        other = copy.copy(self)
        other._device = self._device if device is None else torch.device(device)
        return other

    def train_batch(self, indices: Tensor, *, seed: int, epoch: int) -> Batch:
        start = int(torch.randint(self.length, (), generator=generator(seed, "start of an epoch", epoch)))
        return self._samples(self.train, start + indices.cpu().numpy() * self.length)

    def batches(self, sampler: Sampler, rank: int, seed: int) -> Batches:
        return Direct(self, sampler, rank, seed)

    def test_batches(self, batch_size: int, part: int = 0, parts: int = 1) -> Iterator[Batch]:
        size = max(1, min(batch_size, MOST_LOGITS // (self.length * self.classes)))
        for indices in batch_ranges(self.test_size, size, part, parts):
            chosen = np.array(indices) * self._available // self._evaluated
            yield self._samples(self.test, chosen * self.length)

    def _samples(self, tokens: Row, begins: Numbers) -> Batch:
        rows = on_device(torch.from_numpy(tokens.windows(begins, self.length + 1)), self._device)
        return rows[:, :-1].contiguous(), rows[:, 1:].contiguous()


def _first(tokens: Row, samples: int | None, length: int, more: int, key: str) -> Row:
    """Return the tokens for the first `samples` samples, plus `more` tokens."""
    check_count(samples, (len(tokens) - more) // length, key)
    return tokens if samples is None else tokens.cut(samples * length + more)[0]
