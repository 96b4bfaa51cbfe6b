"""Samplers pick the samples of each batch, as a pure function of (seed, rank, draw).

A draw is the number of a rank's batch. It counts from 0 over the whole run and does not restart with an epoch.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import cached_property, lru_cache
from typing import Any

import numpy as np
import torch
from torch import Tensor

from distsgd.core.seeds import stream_seed
from distsgd.runner.errors import ConfigError
from distsgd.runner.problems.randomness import generator, shuffled

MOST_LISTED = 1 << 24  # above this many samples (64 MB), the order of an epoch is computed on demand, not stored


class Sampler(ABC):
    """The base class of samplers. An epoch has train_size // (ranks x batch_size) draws; the remainder is dropped.

    `train_labels` is (train_size,) int64, `ranks` is nodes x gpus_per_node, and `batch_size` is per rank.
    """

    def __init__(self, train_labels: Tensor, seed: int, ranks: int, batch_size: int) -> None:
        size = len(train_labels)
        if ranks * batch_size > size:
            limit = size // ranks
            remedy = f"use batch_size={limit} or less, or fewer nodes" if limit else f"use at most {size} processes"
            need = f"{ranks} processes (nodes x gpus_per_node) need {ranks * batch_size} samples per iteration"
            problem = f"{need}, but the training set has {size}, {limit} per process"
            raise ConfigError("batch_size", batch_size, problem, remedy)
        self.seed, self.ranks, self.batch_size = seed, ranks, batch_size
        self.iterations_per_epoch = size // (ranks * batch_size)

    def epoch_of(self, draw: int) -> int:
        return draw // self.iterations_per_epoch

    @abstractmethod
    def indices(self, rank: int, draw: int) -> Tensor:
        """Return the indices of the training samples in a batch: (batch_size,) int64, on the CPU."""

    def indices_of(self, ranks: range, draw: int) -> Tensor:
        """Return the batches of adjacent ranks, one after the other."""
        return torch.cat([self.indices(rank, draw) for rank in ranks])


class GlobalBatches(Sampler):
    """Shuffles the training set in each epoch and cuts it into global batches. Rank r takes the r-th slice of each.

    The order does not depend on the number of ranks, so k ranks see the same samples as one with k times the batch.
    """

    def __init__(self, train_labels: Tensor, seed: int, ranks: int, batch_size: int) -> None:
        super().__init__(train_labels, seed, ranks, batch_size)
        self._size = len(train_labels)
        # Cache two epochs, because ranks that share a sampler may reach the next epoch at different times.
        self._permutation = lru_cache(maxsize=2)(self._permute)

    def _permute(self, epoch: int) -> Tensor:
        return torch.randperm(self._size, generator=generator(self.seed, "permutation", epoch), dtype=torch.int32)

    def indices(self, rank: int, draw: int) -> Tensor:
        epoch, step = divmod(draw, self.iterations_per_epoch)
        first = (step * self.ranks + rank) * self.batch_size
        if self._size > MOST_LISTED:
            return shuffled(torch.arange(first, first + self.batch_size), self._size, self.seed, "permutation", epoch)
        return self._permutation(epoch)[first : first + self.batch_size].long()

    def indices_of(self, ranks: range, draw: int) -> Tensor:
        if self._size > MOST_LISTED or type(self).indices is not GlobalBatches.indices:
            return super().indices_of(ranks, draw)
        epoch, step = divmod(draw, self.iterations_per_epoch)
        first, end = ((step * self.ranks + rank) * self.batch_size for rank in (ranks.start, ranks.stop))
        return self._permutation(epoch)[first:end].long()


class Limited(Sampler):
    """The same sampler, for somebody who takes only its first draws. Loaders do not read ahead past `last_draw`."""

    def __init__(self, base: Sampler, draws: int) -> None:
        self.base = base
        self.last_draw = draws - 1

    def __getattr__(self, name: str) -> Any:
        return getattr(super().__getattribute__("base"), name)

    def epoch_of(self, draw: int) -> int:
        return self.base.epoch_of(draw)

    def indices(self, rank: int, draw: int) -> Tensor:
        return self.base.indices(rank, draw)


class QueuedBatches(Sampler):
    """Puts the batches of all W workers into one shared queue. Each worker has `per_worker` processes.

    Batch n of the queue is the one that `base` gives to worker n mod W in draw n // W.
    """

    def __init__(self, base: Sampler, per_worker: int) -> None:
        self.base, self.per_worker, self.workers = base, per_worker, base.ranks // per_worker
        self.iterations_per_epoch = base.iterations_per_epoch * self.workers
        self.last_draw = -1  # a worker's next batch is unknown, so none is read ahead

    def indices(self, rank: int, draw: int) -> Tensor:
        turn, worker = divmod(draw, self.workers)
        return self.base.indices(worker * self.per_worker + rank % self.per_worker, turn)


class ShardWithReplacement(Sampler):
    """Each rank samples uniformly, with replacement, from its own fixed random shard (Jin et al., arXiv:1611.04581).

    Shard sizes differ by at most one. A sample that is drawn twice in an epoch gets the same augmentation twice.
    """

    def __init__(self, train_labels: Tensor, seed: int, ranks: int, batch_size: int) -> None:
        super().__init__(train_labels, seed, ranks, batch_size)
        order = torch.randperm(len(train_labels), generator=generator(seed, "shards"))
        self.shards = order.tensor_split(ranks)

    def indices(self, rank: int, draw: int) -> Tensor:
        shard = self.shards[rank]
        stream = generator(self.seed, "draw with replacement", rank, draw)
        return shard[torch.randint(len(shard), (self.batch_size,), generator=stream)]


class OwnShards(Sampler):
    """The base class of samplers that give each rank a fixed shard and shuffle it in each epoch."""

    shards: Sequence[Tensor]

    def _permute(self, rank: int, epoch: int) -> Tensor:
        shard = self.shards[rank]
        return shard[torch.randperm(len(shard), generator=generator(self.seed, "permutation of a shard", rank, epoch))]

    @cached_property
    def _permutation(self) -> Callable[[int, int], Tensor]:
        return lru_cache(maxsize=2 * self.ranks)(self._permute)

    def indices(self, rank: int, draw: int) -> Tensor:
        epoch, step = divmod(draw, self.iterations_per_epoch)
        order = self._permutation(rank, epoch)
        if len(order) <= (self.iterations_per_epoch - 1) * self.batch_size:  # a short shard would run out
            return order[torch.arange(step * self.batch_size, (step + 1) * self.batch_size) % len(order)]
        return order[step * self.batch_size : (step + 1) * self.batch_size]

    def indices_of(self, ranks: range, draw: int) -> Tensor:
        if type(self).indices is not OwnShards.indices:
            return super().indices_of(ranks, draw)
        epoch, step = divmod(draw, self.iterations_per_epoch)
        return self._table(epoch)[step, ranks.start : ranks.stop].flatten()

    @cached_property
    def _table(self) -> Callable[[int], Tensor]:
        return lru_cache(maxsize=1)(self._list)

    def _list(self, epoch: int) -> Tensor:
        """Return the batches of an epoch, (steps, ranks, batch_size)."""
        places = torch.arange(self.iterations_per_epoch * self.batch_size).view(-1, self.batch_size)
        orders = (self._permute(rank, epoch) for rank in range(self.ranks))
        return torch.stack([order[places % len(order)] for order in orders], 1)


class ByLabel(OwnShards):
    """Sorts the samples by class (text: by document) and cuts them into one equal shard per rank.

    The last few samples may be left out. For the split of FedAvg's paper, see `splits.label_shards`.
    """

    def __init__(self, train_labels: Tensor, seed: int, ranks: int, batch_size: int) -> None:
        super().__init__(train_labels, seed, ranks, batch_size)
        size = len(train_labels) // ranks
        self.shards = torch.argsort(train_labels.cpu(), stable=True)[: ranks * size].split(size)


class LabelSkew(OwnShards):
    """Gives each rank an equal shard with Dirichlet(alpha) label proportions (Hsu, Qi, Brown, arXiv:1909.06335).

    Each rank in turn draws class proportions q, and then draws its samples by q without replacement. When a class is
    used up, q is renormalised over the other classes, so the last ranks take what is left. With a small alpha each
    rank has one class; with a large one all have the same mixture. The paper's alpha is ours times the class count.
    """

    def __init__(self, train_labels: Tensor, seed: int, ranks: int, batch_size: int, *, alpha: float = 0.5) -> None:
        super().__init__(train_labels, seed, ranks, batch_size)
        if not 0 < alpha < float("inf"):
            raise ConfigError("sampling.alpha", alpha, "must be a positive number; 0.1 skews strongly, 100 barely")
        self.shards = _dirichlet_shards(train_labels.cpu().numpy(), ranks, alpha, stream_seed(seed, "label skew"))


def _dirichlet_shards(labels: np.ndarray, ranks: int, alpha: float, seed: int) -> list[Tensor]:
    random = np.random.default_rng(seed)
    pools = [random.permutation(np.flatnonzero(labels == label)) for label in np.unique(labels)]
    left = np.array([len(pool) for pool in pools])
    shards = []
    for _ in range(ranks):
        q = random.dirichlet(np.full(len(pools), alpha))
        want, shard = len(labels) // ranks, []
        while want:
            open_classes = np.where(left > 0, q, 0)
            if open_classes.sum() == 0:  # q was all on classes that are used up
                open_classes = (left > 0).astype(float)
            # Drawing `want` labels at once and redrawing the excess has the same distribution as one by one.
            take = np.minimum(random.multinomial(want, open_classes / open_classes.sum()), left)
            for pool, rest, count in zip(pools, left, take, strict=True):
                shard.append(pool[rest - count : rest])
            left -= take
            want -= int(take.sum())
        shards.append(torch.from_numpy(np.concatenate(shard)))
    return shards
