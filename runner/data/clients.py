"""Federated learning with many clients: in each round, every worker trains as one of the clients that it hosts.

Client c lives on worker c mod n, and so does a method's state for it. The clients outside a round cost nothing.
"""

from collections.abc import Sequence
from functools import lru_cache

import numpy as np
import torch
from torch import Tensor

from distsgd.core.member import Client
from distsgd.core.seeds import stream_seed
from distsgd.runner.data.sampling import Sampler


class Clients(Sampler):
    """Each worker draws one of its clients for every `period` steps, and goes through that shard in a new order."""

    def __init__(
        self, labels: Tensor, seed: int, ranks: int, batch_size: int, shards: list[Tensor], workers: int, period: int
    ) -> None:
        super().__init__(labels, seed, ranks, batch_size)
        self.shards, self.workers, self.period = shards, workers, period
        self.lanes = ranks // workers
        self._round = lru_cache(maxsize=4)(self._draw)  # loaders read ahead

    def _draw(self, number: int) -> tuple[list[Client], Tensor]:
        """Return a round's clients, and its batches as (period, ranks, batch_size)."""
        random = np.random.default_rng(stream_seed(self.seed, "round of clients", number))
        hosted = len(self.shards) // self.workers
        chosen = random.integers(hosted, size=self.workers).tolist()
        shards = [self.shards[own * self.workers + worker].numpy() for worker, own in enumerate(chosen)]
        orders = [np.resize(random.permutation(each), (self.period, self.lanes, self.batch_size)) for each in shards]
        return _with_weights(chosen, hosted, [*map(len, shards)]), torch.from_numpy(np.concatenate(orders, 1))

    def clients_at(self, draw: int) -> list[Client]:
        return self._round(draw // self.period)[0]

    def indices(self, rank: int, draw: int) -> Tensor:
        return self._round(draw // self.period)[1][draw % self.period, rank % self.ranks]

    def indices_of(self, ranks: range, draw: int) -> Tensor:
        return self._round(draw // self.period)[1][draw % self.period, ranks.start : ranks.stop].flatten()


class Shards:
    """Tells each worker whose samples a draw has. Unless the sampler has `Clients`, a worker is its only client."""

    def __init__(self, sampler: Sampler, workers: int, train_size: int) -> None:
        self._sampler = sampler
        self._workers = workers
        self._train_size = train_size
        self._own: list[Client] = []

    def __call__(self, draw: int) -> list[Client]:
        if isinstance(self._sampler, Clients):
            return self._sampler.clients_at(draw)
        if not self._own:
            sizes = [*map(len, getattr(self._sampler, "shards", ()))]
            if not sizes or len(sizes) % self._workers:  # all draw from the whole training set
                sizes = [self._train_size // self._workers] * self._workers
            self._own = _with_weights([0] * self._workers, 1, np.reshape(sizes, (self._workers, -1)).sum(1).tolist())
        return self._own


def _with_weights(numbers: Sequence[int], hosted: int, sizes: Sequence[int]) -> list[Client]:
    mean = sum(sizes) / len(sizes)
    return [Client(number, hosted, size, size / mean) for number, size in zip(numbers, sizes, strict=True)]
