"""The `Worker` that stands for all workers. It has no clock, so every result is there at once."""

from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor

from distsgd.algorithms.topology import Graph, Mixing
from distsgd.algorithms.worker import Group, Handle, Payload
from distsgd.core.handles import Ready
from distsgd.core.member import Member
from distsgd.runner.runtimes.stacked.mixing import Mix, Products
from distsgd.runner.runtimes.stacked.steps import Deferred, Steps


class _NoClock:
    def now(self) -> float:
        raise NotImplementedError("a stacked method cannot read the time")


class StackedWorker(Member):
    """It has the rank 0, and that worker's groups. A mean over such a group is taken in all groups of its size."""

    optimizer: Steps
    needs_since = False

    def __init__(
        self, starts: Tensor, per_node: int, per_epoch: int, draws: int, seed: int, graph: Graph | None, steps: Steps
    ) -> None:
        everyone = Group(tuple(range(len(starts))))
        super().__init__(0, everyone, per_node, 0, per_epoch, draws, seed, graph, steps, None, _NoClock())
        self._starts = starts
        self._products: dict[int, Products] = {}

    def initial(self) -> Tensor:
        return self._starts.clone(memory_format=torch.contiguous_format)

    def has_work(self) -> Ready[bool]:
        return Ready(self.step < self.draws)

    def gradient_at(self, x: Tensor, mean_over: Group | None) -> Ready[Any]:
        _, draw = self.next_batch()
        if mean_over is None and self.optimizer.overwrites_x:  # such a method only passes its gradient to `descend`
            return Ready(Deferred(x, draw))
        g = self.optimizer.gradients(x, draw)
        return Ready(g) if mean_over is None else self.mean_of(g, mean_over)

    def mean_of(self, x: Tensor, group: Group) -> Ready[Tensor]:
        groups = x.view(-1, len(group.ranks), x.shape[1])
        return Ready(groups.mean(1, keepdim=True).expand_as(groups).contiguous().view_as(x))

    def mix(self, x: Tensor | tuple[Tensor, ...], W: Mixing, in_turns: bool = False) -> Mix:
        return Mix(self._products_of(W), x)

    def push(self, x: Tensor, w: Any, P: Mixing) -> tuple[Tensor, Any, Handle[dict[int, Payload]]]:
        """The weights w are a column (n, 1), or a float while all are equal. All messages arrive as one sum."""
        products = self._products_of(P)
        is_uniform = products.is_uniform and not isinstance(w, Tensor)
        w = w if is_uniform else w * torch.ones_like(products.own)
        received = products.of_peers(x), w * (1 - P.own[0]) if is_uniform else products.of_peers(w)
        own: Any = P.own[0] if is_uniform else products.own
        return x.mul_(own), w * own, Ready({0: received})

    def exchange(self, outgoing: Mapping[int, Payload], incoming: Sequence[int]) -> Handle[dict[int, Payload]]:
        raise NotImplementedError("a stacked method cannot name other workers")

    def _products_of(self, P: Mixing) -> Products:
        if id(P) not in self._products:
            self._products[id(P)] = Products(P, self._starts)
        return self._products[id(P)]
