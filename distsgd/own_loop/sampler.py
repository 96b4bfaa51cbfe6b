"""`optimizer.sampler()`: the batches of one process, for a `DataLoader`."""

import math
from collections.abc import Iterator, Sized

import torch

from distsgd.core.seeds import stream_seed
from distsgd.errors import require
from distsgd.own_loop.layout import Layout
from distsgd.own_loop.shares import Shares


class SharedSampler:
    """A `batch_sampler` without end: one epoch follows the other.

    Attributes:
        steps_per_epoch: The steps in which the workers go through the data once, if none fails and none is added.
    """

    def __init__(
        self, shares: Shares, layout: Layout, data: Sized | int, batch_size: int, per_step: int, seed: int | None
    ) -> None:
        has_length = isinstance(data, Sized | int)
        require(has_length, "data", type(data).__name__, "must be a dataset with a length, or that length")
        self._samples = data if isinstance(data, int) else len(data)
        for key, value in {"data": self._samples, "batch_size": batch_size, "batches_per_step": per_step}.items():
            require(isinstance(value, int) and value > 0, key, value, "must be a positive whole number")
        self._shares, self._batch_size, self._seed = shares, batch_size, seed
        self._process, self._processes = layout.local_rank, len(layout.row)
        self.steps_per_epoch = math.ceil(self._samples / (batch_size * self._processes * per_step * layout.sharers))
        self._per_epoch = self.steps_per_epoch * per_step * layout.sharers  # the batches of whole workers
        shares.per_step, shares.is_used = per_step, True

    def __str__(self) -> str:
        order = "in their order" if self._seed is None else "shuffled"
        return f"{self._samples:,} samples {order}, {self._shares.per_step} x {self._batch_size} in each step"

    def __iter__(self) -> Iterator[list[int]]:
        self._shares.put_back()
        epoch, order = None, torch.empty(0)
        while True:
            due, batch = divmod(self._shares.draw(), self._per_epoch)
            if due != epoch:
                epoch, order = due, self._order(due)
            first = (batch * self._processes + self._process) * self._batch_size
            places = torch.arange(first, first + self._batch_size, device="cpu")
            yield order[places % self._samples].tolist()  # an epoch's last step is filled up with its first samples

    def _order(self, epoch: int) -> torch.Tensor:
        if self._seed is None:
            return torch.arange(self._samples, device="cpu")
        stream = torch.Generator().manual_seed(stream_seed(self._seed, "epoch", epoch))
        return torch.randperm(self._samples, generator=stream, device="cpu")
