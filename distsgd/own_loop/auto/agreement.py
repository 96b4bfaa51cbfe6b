"""Measures how much the workers' changes agree. Workers that all make the same change learn no more than one.

    worth = mean_j |Delta_j|^2 / |mean_j Delta_j|^2      from 1, if all agree, to n, if the changes are independent

That is the gain of AdaScale (Johnson et al., ICML 2020, arXiv:2007.05105), for a round's changes instead of gradients.
It is low at first and then grows, so it is measured after a quarter of the training, on a sample of the weights.
"""

import math

import torch
from torch import Tensor

from distsgd.own_loop.worker import LoopWorker

ROUNDS, MOST_VALUES = 16, 1024  # that are sampled, and in each of them


def measured_rounds(total_steps: int, period: int) -> range:
    """Return the steps that end these rounds."""
    first = (total_steps // 4 // period + 1) * period
    return range(first, total_steps // 2 + 1, period)[:ROUNDS]


class Agreement:
    def __init__(self, worker: LoopWorker, rounds: range, workers: int | None = None) -> None:
        self.worker, self.rounds, self._noted, self._workers = worker, rounds, 0, workers or worker.size
        length = min(MOST_VALUES, math.ceil(len(worker.inner.flat.home) / ROUNDS))
        self._samples = torch.zeros(len(rounds), max(1, length), dtype=torch.float32, device="cpu")

    def note(self, x: Tensor, since: Tensor) -> None:
        """Keep a sample of this round's change. All workers take the same weights."""
        self._noted += (step := self.worker.step) in self.rounds
        if step in self.rounds and len(x):
            stream = torch.Generator().manual_seed(step)
            places = torch.randint(len(x), self._samples.shape[1:], generator=stream, device="cpu")
            now, then = (each[places.to(each.device)].real.float().cpu() for each in (x, since))
            self._samples[self.rounds.index(step)] = (now - then).nan_to_num(0, 0, 0)

    def worth(self) -> float | None:
        """Return None if a worker has missed a round, or nobody has changed anything. All processes must call this."""
        mean = self.worker.peers.mean(self._samples.flatten().to(self.worker.inner.flat.device))
        squares = [float(each.double().square().sum()) for each in (self._samples, mean)]
        table = self.worker.peers.table([*squares, self._noted])
        present = self.worker.mesh.rows_in(table)
        senders = [row[0] for row in present] if self.worker.mesh.has_one_link else [*table]
        rows = torch.stack([table[rank] for rank in senders])
        own, common, _ = rows.sum(0).tolist()
        is_whole = len(present) == self._workers and len(rows[:, 2].unique()) == 1
        return min(own / common, self._workers) if common and is_whole else None
