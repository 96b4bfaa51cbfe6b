"""Counts the work that each worker does in a round of a split batch, and derives the weights of their changes."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import NamedTuple

import torch

from distsgd.algorithms.pace import SPEEDS
from distsgd.algorithms.worker import Handle, Vector, Worker


@dataclass
class Work:
    """What one worker has computed in a round."""

    steps: int = 0
    busy: int = 0  # the steps in which it had samples
    quotas: float = 0.0  # their sum

    def count(self, quota: float | None) -> None:
        """Add a step. 1 serves for equal parts, because `Totals` scales down quotas that add up to more than 1."""
        self.steps += 1
        self.busy += quota != 0
        self.quotas += 1 if quota is None else quota

    @property
    def weight(self) -> float:
        return math.sqrt(self.quotas / max(1, self.busy))

    def tell(self, worker: Worker, x: Vector) -> Handle[Vector]:
        """Start the mean of a table with one row for each rank. The rows of absent workers stay 0.

        Start it after the mean of the model x, so that a worker which fails in that one is missing from both.
        """
        rows = len(worker.everyone.ranks) if isinstance(x, torch.Tensor) else 1  # a timing-only run may have thousands
        table = torch.zeros(rows, 4, dtype=torch.float64, device="cpu")
        table[worker.rank % rows] = table.new_tensor([1, self.weight, self.busy, self.quotas / self.steps])
        return worker.all_reduce(table.flatten(), worker.everyone, of=SPEEDS)


class Totals(NamedTuple):
    """What the work of all present workers means for their changes. All get the same numbers."""

    is_alone: bool
    scale: float = 1.0  # turns the mean of the weighted changes into Delta
    gain: float = 1.0  # G

    @classmethod
    def of(cls, table: Vector) -> Totals:
        rows = [[each / row[0] for each in row[1:]] for row in table.view(-1, 4).tolist() if row[0]]
        most_busy = max(busy for _, busy, _ in rows)
        if not most_busy:
            return cls(len(rows) == 1)
        weights = sum(weight * busy for weight, busy, _ in rows) / most_busy
        quotas = sum(quota for _, _, quota in rows)
        return cls(len(rows) == 1, len(rows) / weights, max(1, weights / math.sqrt(max(1, quotas))))
