"""Text as one long row of tokens, of which a network learns to predict each from those before it."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Any, Self

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data.dataset import Batch, Batches, Direct, check_count, part_bounds
from distsgd.runner.data.fingerprint import of_tensors
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.randomness import generator

MOST_LOGITS = 1 << 25
"""Of one evaluated batch: 128 MB of float32."""
Numbers = np.ndarray[Any, Any]


class Row:
    """Arrays of tokens, one after the other as if they were one; they may be mapped from files.

    Args:
        parts: (N_i,) of any type of whole numbers.
    """

    def __init__(self, *parts: Numbers) -> None:
        self.parts = parts
        self.ends = np.cumsum([len(part) for part in parts])

    def __len__(self) -> int:
        return int(self.ends[-1])

    def cut(self, place: int) -> tuple[Row, Row]:
        """What comes before a place, and the rest."""
        begins = self.ends - [len(part) for part in self.parts]
        inside = [min(max(place - int(begin), 0), len(part)) for begin, part in zip(begins, self.parts, strict=True)]
        return (
            Row(*(part[:where] for part, where in zip(self.parts, inside, strict=True))),
            Row(*(part[where:] for part, where in zip(self.parts, inside, strict=True))),
        )

    def windows(self, begins: Numbers, length: int) -> Numbers:
        """(B, length) int64: what begins at each of these places. Nothing else is read."""
        if len(self.parts) == 1:
            return np.lib.stride_tricks.sliding_window_view(self.parts[0], length)[begins].astype(np.int64)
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

    def some(self, most: int = 1 << 22) -> Numbers:
        """Up to so many tokens, in blocks that are spread evenly: to read a large file would take minutes."""
        if len(self) <= most:
            return np.concatenate(self.parts)
        block = 1 << 12
        return self.windows(np.linspace(0, len(self) - block, most // block).astype(np.int64), block).reshape(-1)


class Tokens:
    """A data set of token numbers. A sample is `length` of them, and the `length` that follow one place later.

    Each epoch cuts the training text anew, from a start that is drawn by seed and epoch: no token is seen twice in it.

    Args:
        train: the training text.
        test: the held-out text, which training never sees.
        length: of a sample.
        classes: different tokens that there may be.
        documents: (D,) where in `train` each document begins, in increasing order.
        bytes_per_token: of the test text, as UTF-8; None where it is not known.
        fingerprint: says what the data are; None: a hash of the tokens does.
        train_samples: only the first so many; None: all there are.
        test_samples: likewise.
        evaluated_samples: evaluate at most so many samples, spread evenly over the held-out text; None: all.
        corrections: the corrections that apply to these data (see runner/corrections.py).

    Raises:
        ValueError: a part is shorter than what is needed for its samples.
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
        corrections: Iterable[str] = (),
    ) -> None:
        if length < 1:
            raise ValueError(f"dataset.length={length}: must be 1 or more tokens")
        if evaluated_samples is not None and evaluated_samples < 1:
            raise ValueError(f"dataset.evaluated_samples={evaluated_samples}: must be 1 or more, or null for all")
        for tokens, part, least in ((train, "training", 2 * length), (test, "held-out", length + 1)):
            if len(tokens) < least:
                raise ValueError(
                    f"dataset.length={length}: the {part} text has {len(tokens)} tokens, and needs {least}; use a "
                    "smaller length, or more text"
                )
        self.train = _first(train, train_samples, length, length, "train_samples")
        self.test = _first(test, test_samples, length, 1, "test_samples")
        self.length, self.classes = length, classes
        self.documents, self.bytes_per_token, self._tell = documents, bytes_per_token, fingerprint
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
        return len(self.train) // self.length - 1  # whatever the epoch's start

    @property
    def test_size(self) -> int:
        return self._evaluated

    @property
    def train_labels(self) -> Tensor:
        """(train_size,) int64: the number of the document in which a sample begins, if the epoch starts at 0."""
        if self.documents is None:
            return torch.zeros(1, dtype=torch.int64).expand(self.train_size)
        begins = np.arange(self.train_size) * self.length
        return torch.from_numpy(np.searchsorted(self.documents, begins, side="right") - 1)

    def fingerprint(self) -> str | None:
        """The same for the same tokens, if the same ones are evaluated."""
        return self._fingerprint

    @cached_property
    def _fingerprint(self) -> str | None:
        if self._tell is not None:
            return self._tell()
        sample = [self._evaluated] if self.is_sampled else []
        counts = torch.tensor([len(self.train), len(self.test), self.classes, *sample])
        some = [torch.from_numpy(part.some().astype(np.int64)) for part in (self.train, self.test)]
        return of_tensors(counts, *some)

    def to(self, device: str | torch.device | None = None, dtype: torch.dtype | None = None) -> Self:
        """The same data, whose batches are on `device`; the tokens stay where they are, and are whole numbers."""
        other = copy.copy(self)
        other._device = self._device if device is None else torch.device(device)
        return other

    def train_batch(self, indices: Tensor, *, seed: int, epoch: int) -> Batch:
        """Samples of the training text as epoch `epoch` cuts it.

        Args:
            indices: (B,) int64.
            seed: of the run.
            epoch: keys the start, with the seed.
        """
        start = int(torch.randint(self.length, (), generator=generator(seed, "start of an epoch", epoch)))
        return self._samples(self.train, start + indices.cpu().numpy() * self.length)

    def batches(self, sampler: Sampler, rank: int, seed: int) -> Batches:
        return Direct(self, sampler, rank, seed)

    def test_batches(self, batch_size: int, part: int = 0, parts: int = 1) -> Iterator[Batch]:
        """As `Dataset` says; of long samples fewer at a time than `batch_size`, so that their logits find room."""
        start, stop = part_bounds(self.test_size, part, parts)
        size = max(1, min(batch_size, MOST_LOGITS // (self.length * self.classes)))
        for first in range(start, stop, size):
            chosen = np.arange(first, min(first + size, stop)) * self._available // self._evaluated
            yield self._samples(self.test, chosen * self.length)

    def _samples(self, tokens: Row, begins: Numbers) -> Batch:
        rows = torch.from_numpy(tokens.windows(begins, self.length + 1)).to(self._device, non_blocking=True)
        return rows[:, :-1].contiguous(), rows[:, 1:].contiguous()


def _first(tokens: Row, samples: int | None, length: int, more: int, key: str) -> Row:
    """What so many samples need, with so many more tokens beside their own."""
    if samples is None:
        return tokens
    check_count(samples, (len(tokens) - more) // length, key)
    return tokens.cut(samples * length + more)[0]
