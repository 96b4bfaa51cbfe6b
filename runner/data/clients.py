"""The samplers of federated learning. A round draws a client for each worker, and the idle ones cost nothing."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import cached_property, lru_cache
from typing import Any

import numpy as np
import torch
from torch import Tensor

from distsgd.core.federated.roster import Roster, Visit
from distsgd.core.member import Client
from distsgd.core.seeds import stream_seed
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.problems.randomness import all_seeded

ROUND_DRAWS = 1 << 20
Losses = Callable[[int, Tensor, dict[str, Tensor]], Tensor]  # of a client, a model and its statistics


class Clients(Sampler):
    """Draws clients uniformly for every `period` steps. Each goes through its shard in a new order, in full batches."""

    forgets = True  # a client begins with a fresh optimizer
    passes_feedback = False  # and with its own error feedback

    def __init__(
        self, labels: Tensor, seed: int, ranks: int, batch_size: int, shards: list[Tensor], workers: int, period: int
    ) -> None:
        super().__init__(labels, seed, ranks, batch_size)
        self.shards, self.workers, self.period = shards, workers, period
        self.lanes = ranks // workers
        self.stride = period  # the draws from one round to the next
        self._round = lru_cache(maxsize=4)(self._draw)  # loaders read ahead

    def _choose(self, random: np.random.Generator) -> list[int]:
        if len(self.shards) == self.workers:
            return [*range(self.workers)]
        chosen: list[int] = random.choice(len(self.shards), self.workers, replace=False).tolist()
        return chosen

    def _draw(self, number: int) -> tuple[list[int], list[np.ndarray]]:
        """Return a round's clients, and the order of each one's samples."""
        random = np.random.default_rng(stream_seed(self.seed, "round of clients", number))
        chosen = self._choose(random)
        return chosen, [random.permutation(self.shards[each].numpy()) for each in chosen]

    def drawn(self, number: int) -> list[int]:
        """Return the client of each worker in a round."""
        return self._round(number)[0]

    def client_at(self, rank: int, draw: int) -> int:
        return self.drawn(draw // self.stride)[rank % self.ranks // self.lanes]

    def clients_at(self, draw: int) -> list[Client]:
        chosen = self.drawn(draw // self.stride)
        return _with_weights(chosen, 0, [len(self.shards[each]) for each in chosen])

    def samples_at(self, rank: int, draw: int) -> np.ndarray:
        (number, batch), (worker, lane) = divmod(draw, self.stride), divmod(rank % self.ranks, self.lanes)
        order, first = self._round(number)[1][worker], (batch * self.lanes + lane) * self.batch_size
        if first + self.batch_size <= len(order):
            return order[first : first + self.batch_size]
        return order[np.arange(first, first + self.batch_size) % len(order)]

    def indices(self, rank: int, draw: int) -> Tensor:
        return torch.from_numpy(self.samples_at(rank, draw))

    def indices_of(self, ranks: range, draw: int) -> Tensor:
        return torch.from_numpy(np.concatenate([self.samples_at(rank, draw) for rank in ranks]))


class HostedClients(Clients):
    """For a method that keeps a matrix with a row for each client: shard c stays on worker c mod n."""

    def _choose(self, random: np.random.Generator) -> list[int]:
        chosen = random.integers(len(self.shards) // self.workers, size=self.workers).tolist()
        return [own * self.workers + worker for worker, own in enumerate(chosen)]

    def clients_at(self, draw: int) -> list[Client]:
        hosted = len(self.shards) // self.workers
        return [each._replace(number=each.number // self.workers, hosted=hosted) for each in super().clients_at(draw)]


class Visits(Clients):
    """For a `Federated` method, whose clients may take any number of mini-batches in a round.

    If they go `by_epochs`, each pass has a new order, and ends with what is left. A last batch of fewer than `least`
    samples joins the one before it. With `whole`, each batch is the whole shard.
    """

    def __init__(
        self,
        labels: Tensor,
        seed: int,
        ranks: int,
        batch_size: int,
        *more: Any,
        by_epochs: bool,
        whole: bool,
        least: int,
    ) -> None:
        super().__init__(labels, seed, ranks, 1 if whole else batch_size, *more)
        if whole:  # `batch_size` is then only the usual size of a shard
            self.batch_size, self.iterations_per_epoch = batch_size, len(self.shards) // self.workers
        self.stride, self.by_epochs, self.whole, self.least = ROUND_DRAWS, by_epochs, whole, least
        self._later_pass = lru_cache(maxsize=2 * self.workers)(self._permute)

    def _permute(self, number: int, worker: int, turn: int) -> np.ndarray:
        random = np.random.default_rng(stream_seed(self.seed, "pass of a client", number, worker, turn))
        return random.permutation(self._round(number)[1][worker])

    def epoch_of(self, draw: int) -> int:
        return draw  # a sample gets another augmentation in each batch

    def per_epoch(self, samples: int) -> int:
        """Return the number of mini-batches in a pass over so many samples."""
        return 1 if self.whole else max(1, (samples - self.least) // (self.lanes * self.batch_size) + 1)

    def samples_at(self, rank: int, draw: int) -> np.ndarray:
        if not (self.by_epochs or self.whole):
            return super().samples_at(rank, draw)
        number, batch = divmod(draw, ROUND_DRAWS)
        order = self._round(number)[1][rank]
        if len(order) < self.least:
            return np.resize(order, self.least)
        turn, batch = divmod(batch, count := self.per_epoch(len(order)))
        order = self._later_pass(number, rank, turn) if turn and not self.whole else order
        return order[batch * self.batch_size : None if batch == count - 1 else (batch + 1) * self.batch_size]

    def size_at(self, rank: int, draw: int) -> int:
        """Return the length of `indices`."""
        if not (self.by_epochs or self.whole):
            return self.batch_size
        number, batch = divmod(draw, ROUND_DRAWS)
        samples = len(self._round(number)[1][rank])
        before = self.per_epoch(samples) - 1
        return self.batch_size if batch % (before + 1) < before else max(self.least, samples - before * self.batch_size)


class Shards(Roster):
    """Tells each worker whose samples a draw has. Unless the sampler has `Clients`, a worker is its only client."""

    def __init__(
        self, sampler: Sampler, seed: int, workers: int, train_size: int, is_sampled: bool, losses: Losses
    ) -> None:
        self._losses, self.seed = losses, seed
        self._sampler, self._workers, self._train_size, self.is_sampled = sampler, workers, train_size, is_sampled
        if isinstance(sampler, Clients):
            self.period, self.stride, self.forgets = sampler.period, sampler.stride, sampler.forgets
            self.passes_feedback = sampler.passes_feedback
        self.sizes = self._sizes()

    def _sizes(self) -> list[int]:
        sizes = [
            each.numel() if isinstance(each, Tensor) else len(each) for each in getattr(self._sampler, "shards", ())
        ]
        if isinstance(self._sampler, Clients):
            return sizes
        if not sizes or len(sizes) % self._workers:  # all draw from the whole training set
            return [self._train_size // self._workers] * self._workers
        summed: list[int] = np.reshape(sizes, (self._workers, -1)).sum(1).tolist()
        return summed

    def __call__(self, draw: int) -> list[Client]:
        return self._sampler.clients_at(draw) if isinstance(self._sampler, Clients) else self._own

    @cached_property
    def _own(self) -> list[Client]:
        return _with_weights([0] * self._workers, 1, self.sizes)

    def drawing_alike(self, device: torch.device) -> AbstractContextManager[None]:
        return all_seeded(self.seed, "server", device=device)

    def visits(self, number: int) -> list[Visit]:
        sampler, sizes = self._sampler, self.sizes
        drawn = sampler.drawn(number) if isinstance(sampler, Clients) else range(self._workers)
        if isinstance(sampler, Visits):
            return [Visit(each, sizes[each], sampler.per_epoch(sizes[each])) for each in drawn]
        batch = sampler.batch_size * sampler.ranks // self._workers
        return [Visit(each, sizes[each], -(-sizes[each] // batch)) for each in drawn]

    def share(self, worker: int, draw: int) -> float:
        sampler = self._sampler
        return sampler.size_at(worker, draw) / sampler.batch_size if isinstance(sampler, Visits) else 1.0

    def loss(self, client: int, y: Tensor, statistics: Mapping[str, Tensor]) -> Tensor:
        return self._losses(client, y, dict(statistics))


def _with_weights(numbers: Sequence[int], hosted: int, sizes: Sequence[int]) -> list[Client]:
    mean = sum(sizes) / len(sizes)
    return [Client(number, hosted, size, size / mean) for number, size in zip(numbers, sizes, strict=True)]
