"""Turns a worker's `Shares` into the batches of one process, for `optimizer.sampler()` and the frameworks' loaders."""

import math
from collections.abc import Callable, Iterator, Sized
from typing import Any

import torch

from distsgd.core.seeds import stream_seed
from distsgd.errors import require
from distsgd.own_loop.data.shares import Shares
from distsgd.own_loop.ranks.layout import Layout


class NumberedBatches:
    """The batches of all epochs in one row, as `Shares` numbers them. `order` returns those of one epoch.

    An epoch has `per_epoch` batches. If `order` returns fewer, the first ones come again, as with DDP.
    """

    def __init__(self, order: Callable[[int], Any], per_epoch: int) -> None:
        self.order = order
        self.per_epoch = per_epoch
        self._epochs: dict[int, Any] = {}

    def __getitem__(self, number: int) -> Any:
        epoch, place = divmod(number, self.per_epoch)
        if epoch not in self._epochs:
            self._epochs = {each: order for each, order in self._epochs.items() if each == epoch - 1}
            self._epochs[epoch] = self.order(epoch)
        return self._epochs[epoch][place % len(self._epochs[epoch])]

    def drawn_by(self, shares: Shares) -> Iterator[Any]:
        while True:
            yield self[shares.draw()]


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
        self._source: Callable[[], Iterator[list[int]]] = self._shared_batches
        self._whole_steps: NumberedBatches | None = None
        shares.per_step, shares.is_used = per_step, True

    def __str__(self) -> str:
        order = "in their order" if self._seed is None else "shuffled"
        return f"{self._samples:,} samples {order}, {self._shares.per_step} x {self._batch_size} in each step"

    def __iter__(self) -> Iterator[list[int]]:
        return self._source()

    def split_by(
        self, source: Callable[[], Iterator[list[int]]], per_step: int, accumulation: int, processes: int
    ) -> None:
        """Take the batches from a split batch, with `per_step` samples. This is internal, like the next method."""
        self._source = source
        self.steps_per_epoch = steps = math.ceil(self._samples / per_step)

        def epoch(number: int) -> torch.Tensor:
            samples = self._order(number)[torch.arange(steps * per_step, device="cpu") % self._samples]
            return samples.view(steps, accumulation, processes, -1).transpose(1, 2).flatten(2)

        self._whole_steps = NumberedBatches(epoch, steps)

    def step_of_script(self, step: int) -> list[list[int]]:
        """Return the samples that each process of the first machine would have in a step, if it were alone."""
        assert self._whole_steps is not None
        return [each.tolist() for each in self._whole_steps[step]]

    def _shared_batches(self) -> Iterator[list[int]]:
        self._shares.put_back()
        for batch in NumberedBatches(self._batches, self._per_epoch).drawn_by(self._shares):
            yield batch.tolist()

    def _batches(self, epoch: int) -> torch.Tensor:
        """An epoch's last step is filled up with its first samples."""
        firsts = (torch.arange(self._per_epoch, device="cpu") * self._processes + self._process) * self._batch_size
        places = firsts[:, None] + torch.arange(self._batch_size, device="cpu")
        return self._order(epoch)[places.remainder_(self._samples)]

    def _order(self, epoch: int) -> torch.Tensor:
        if self._seed is None:
            return torch.arange(self._samples, device="cpu")
        stream = torch.Generator().manual_seed(stream_seed(self._seed, "epoch", epoch))
        return torch.randperm(self._samples, generator=stream, device="cpu")
