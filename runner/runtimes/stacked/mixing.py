"""Products of a sparse mixing matrix with the workers' rows."""

from collections.abc import Generator
from dataclasses import dataclass
from itertools import accumulate
from typing import Any

import torch
from torch import Tensor

from distsgd.algorithms.topology import Mixing


class Product:
    """Multiplies by P, with `own` times its diagonal plus `more`. The cost grows with the edges, and not with n²."""

    def __init__(self, P: Mixing, like: Tensor, own: float = 1, more: float = 0) -> None:
        rows = [({i: own * P.own[i] + more} if own else {}) | {**peers} for i, peers in enumerate(P.incoming)]
        self.senders = torch.tensor([j for row in rows for j in row], dtype=torch.int64, device=like.device)
        self.starts = torch.tensor([0, *accumulate(map(len, rows[:-1]))], device=like.device)
        self.weights = like.new_tensor([weight for row in rows for weight in row.values()])

    def __call__(self, x: Tensor) -> Tensor:
        return torch.nn.functional.embedding_bag(
            self.senders, x, self.starts, mode="sum", per_sample_weights=self.weights
        )


class Products:
    """The products of one mixing matrix that gossip needs."""

    def __init__(self, P: Mixing, like: Tensor) -> None:
        self.P = P  # as long as it lives, no other has its id
        self.whole = Product(P, like)
        self.change = Product(P, like, more=-1)
        self.of_peers = Product(P, like, own=0)
        self.own = like.new_tensor(P.own)[:, None]
        self.is_uniform = len({*P.own}) == 1 and P.doubly_stochastic  # then equal push-sum weights stay equal


@dataclass
class Mix:
    """The handle of `worker.mix`."""

    products: Products
    x: Tensor | tuple[Tensor, ...]
    arrived = True

    def __await__(self) -> Generator[Any, Any, Any]:
        return tuple(map(self.products.whole, self.x)) if isinstance(self.x, tuple) else self.products.whole(self.x)
        yield  # makes this a generator

    async def onto(self, y: Tensor) -> Tensor:
        assert isinstance(self.x, Tensor)
        return self.products.change(self.x).add_(y)
