"""Local steps by speed: a slower worker takes fewer of them, so that nobody waits at the end of a block.

    v_j: steps a second in the last block ;  worker j takes the share v_j / max_i v_i of its steps, evenly spread

These are the dynamic local updates of Liu et al. 2024 (arXiv:2401.09135), applied between synchronous averages. Skipped
mini-batches are not trained on. All workers have the same weight in an average.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch

from distsgd.algorithms.worker import Worker

ROUNDING = 0.5 - 1e-6
"""Just below one half, so that rounding errors of the clock do not matter at a share of exactly 1/2."""


@dataclass
class Pace:
    """One worker's pace. It is part of the method's state."""

    share: float = 1.0  # the fraction of steps that the worker takes
    steps: int = 0  # in this block so far
    taken: int = 0
    since_s: float = 0.0  # `worker.compute_s` at the start of the block

    def takes_next(self) -> bool:
        """Return whether the worker takes the next step or skips it."""
        self.steps += 1
        takes = int(self.steps * self.share + ROUNDING) > self.taken
        self.taken += takes
        return takes

    async def settle(self, worker: Worker) -> None:
        """Compute the share for the next block. All workers must call this at the end of a block."""
        if self.steps == 0:
            return
        speeds = torch.zeros(worker.size, dtype=torch.float64)
        speeds[worker.rank] = self.taken / max(worker.compute_s - self.since_s, 1e-9)
        speeds = await worker.all_reduce(speeds, worker.everyone)
        self.share = max(float(speeds[worker.rank] / speeds.max()), 0.5 / self.steps)  # one step at least
        self.steps, self.taken, self.since_s = 0, 0, worker.compute_s
