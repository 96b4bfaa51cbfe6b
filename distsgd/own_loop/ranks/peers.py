"""Means and comparisons that do not count as training, as in `averaged()`. All processes call each method together."""

from collections.abc import Iterable, Sequence

import torch
import torch.distributed as dist
from torch import Tensor

from distsgd.algorithms.devices import divide
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.elastic.soundness import Values
from distsgd.own_loop.ranks.layout import REDUCED_IN_PLACE, Layout

Checksums = dict[str, tuple[int, int]]  # of each tensor's shape and content, by name


class AllPeers:
    """The peers in a training that cannot lose workers."""

    def __init__(self, layout: Layout) -> None:
        self.layout = layout

    def check(self, values: Values, part: str, tensors: Iterable[Tensor]) -> None:
        """No worker can leave a process group."""

    def mean(self, x: Tensor, of_processes: bool = False) -> Tensor:
        """Return the mean over all workers, or over all their processes."""
        group = self.layout.group_of(self._ranks(of_processes))
        place = x.device if x.device.type in REDUCED_IN_PLACE else "cpu"
        total = x.to(place, torch.promote_types(x.dtype, torch.float32), copy=True)
        dist.all_reduce(total, group=group)
        return divide(total, group.size()).to(x.device)

    def of_first(self, x: Tensor, of_processes: bool) -> Tensor:
        """Return the x of the first worker, or of the first of all processes."""
        ranks = self._ranks(of_processes)
        return self.layout.broadcast(x.view(torch.uint8), ranks[0], self.layout.group_of(ranks)).view(x.dtype)

    def checksums(self, own: Checksums) -> dict[int, Checksums]:
        return dict(enumerate(self.layout.gather(own)))

    def table(self, row: Sequence[float]) -> dict[int, Tensor]:
        """Return the row of each process, by rank."""
        rows = [_as_tensor(row) for _ in range(self.layout.ranks)]
        dist.all_gather(rows, _as_tensor(row), self.layout.control)
        return dict(enumerate(rows))

    def _ranks(self, of_processes: bool) -> list[int]:
        return [*range(self.layout.ranks)] if of_processes else [*map(self.layout.peer, range(self.layout.workers))]


class NoPeers:
    """The peers of an elastic worker that is not at the same place in the loop as the others."""

    def check(self, values: Values, part: str, tensors: Iterable[Tensor]) -> None:
        """Its values reach nobody."""

    def mean(self, x: Tensor, of_processes: bool = False) -> Tensor:
        return x.to(torch.promote_types(x.dtype, torch.float32), copy=True)

    def of_first(self, x: Tensor, of_processes: bool) -> Tensor:
        return x

    def checksums(self, own: Checksums) -> dict[int, Checksums]:
        return {0: own}

    def table(self, row: Sequence[float]) -> dict[int, Tensor]:
        return {0: _as_tensor(row)}


Peers = AllPeers | PresentPeers | NoPeers


def _as_tensor(row: Sequence[float]) -> Tensor:
    return torch.tensor(row, dtype=torch.float64, device="cpu")
