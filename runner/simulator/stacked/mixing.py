"""What gossip does to the rows of a stack. Each run has the same graph, so the whole matrix is block-diagonal."""

from functools import cached_property
from itertools import accumulate

import torch
from torch import Tensor

from distsgd.algorithms.topology import Mixing
from distsgd.runner.simulator.stacked.rows import NotStackableError

MOST_NEIGHBOURS = 8  # in `swap`, where all workers get as many messages as the one with the most


class Product:
    """Multiplies by P, with `own` times its diagonal plus `more`. The cost grows with the edges, and not with n²."""

    def __init__(self, P: Mixing, like: Tensor, own: float = 1, more: float = 0) -> None:
        rows = [({i: own * P.own[i] + more} if own else {}) | {**peers} for i, peers in enumerate(P.incoming)]
        runs = torch.arange(len(like) // P.size)[:, None]
        senders = torch.tensor([j for row in rows for j in row], dtype=torch.int64)
        starts = torch.tensor([0, *accumulate(map(len, rows[:-1]))])
        self.senders = (senders + runs * P.size).flatten().to(like.device)
        self.starts = (starts + runs * len(senders)).flatten().to(like.device)
        self.weights = like.new_tensor([weight for row in rows for weight in row.values()]).repeat(len(runs))

    def __call__(self, x: Tensor) -> Tensor:
        weights = self.weights.to(x.dtype)
        sums = torch.embedding_bag(x.reshape(len(x), -1), self.senders, self.starts, per_sample_weights=weights)[0]
        return sums.view(x.shape)


class Gossip:
    """The products of one mixing matrix. `like` has a row for each worker of each run."""

    def __init__(self, P: Mixing, like: Tensor) -> None:
        self.P, self.like = P, like

    @cached_property
    def mixed(self) -> Product:
        return Product(self.P, self.like)

    @cached_property
    def change(self) -> Product:
        return Product(self.P, self.like, more=-1)

    @cached_property
    def of_peers(self) -> Product:
        return Product(self.P, self.like, own=0)

    @cached_property
    def own(self) -> Tensor:
        """The share that each row keeps."""
        return self.like.new_tensor(self.P.own).repeat(len(self.like) // self.P.size)

    @cached_property
    def is_uniform(self) -> bool:
        """Whether equal push-sum weights stay equal."""
        return len({*self.P.own}) == 1 and self.P.doubly_stochastic

    @cached_property
    def is_regular(self) -> bool:
        return len({*map(len, self.P.incoming)}) == 1

    @cached_property
    def ports(self) -> int:
        """The most neighbours that a worker has."""
        if (most := max(map(len, self.P.incoming))) > MOST_NEIGHBOURS:
            raise NotStackableError(f"a worker swaps messages with {most} neighbours")
        return most

    def swapped(self, sent: list[Tensor]) -> list[Tensor]:
        """Take what each row sends to its first, second, ... neighbour. Return what it gets from them, or zeros."""
        every = torch.cat([*sent, sent[0].new_zeros(1, *sent[0].shape[1:])])
        return [every.index_select(0, places) for places in self._senders]

    @cached_property
    def _senders(self) -> list[Tensor]:
        n, rows = self.P.size, len(self.like)
        firsts = torch.arange(0, rows, n)
        places = torch.full((self.ports, rows), self.ports * rows)
        for i, peers in enumerate(self.P.incoming):
            for port, j in enumerate(peers):
                places[port, i::n] = [*self.P.outgoing[j]].index(i) * rows + j + firsts
        return [*places.to(self.like.device)]
