"""Gives clients whose mini-batches differ in their size one pass together, on samples that are prepared in advance."""

import math
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from distsgd.runner.data.clients import Visits
from distsgd.runner.data.dataset import PREPARED, Direct, InMemory
from distsgd.runner.simulator.gradients.backend import Backend
from distsgd.runner.simulator.gradients.by_layers import Layers
from distsgd.runner.simulator.stacked.run_state import RunState


class Padded:
    """Fills each small batch up with samples of weight 0. Only a model that takes each sample by itself allows that."""

    def __init__(self, model: Any, dataset: InMemory, sampler: Visits, like: Tensor) -> None:
        self.model, self.dataset, self.sampler, self.like = model, dataset, sampler, like

    @classmethod
    def of(cls, run: RunState, backend: Backend) -> Padded | None:
        """Return None if the run does not allow it."""
        model, batches = backend.model if isinstance(backend, Layers) else None, run.batches[0]
        if not (getattr(model, "takes_shares", False) and type(batches) is Direct):
            return None
        dataset, sampler = batches.dataset, batches.sampler
        if type(dataset) is not InMemory or dataset.crop_padding or dataset.flip or not isinstance(sampler, Visits):
            return None
        return None if sampler.whole or sampler.lanes > 1 else cls(model, dataset, sampler, run.replicas.problem.x0)

    def batches(self, workers: Sequence[int], draws: Sequence[range]) -> Iterator[tuple[Tensor, Tensor, Tensor]]:
        """Yield each step's inputs, labels and shares, with a row for each worker that has a draw left.

        Those with the most draws must come first.
        """
        size, steps = self.sampler.batch_size, len(draws[0])
        values = len(workers) * size * math.prod(self.dataset.shape)
        together = max(1, PREPARED.get(self.like.device.type, 0) // values)
        for first in range(0, steps, together):
            rows = [
                [
                    self.sampler.samples_at(worker, own[step])
                    for worker, own in zip(workers, draws, strict=True)
                    if step < len(own)
                ]
                for step in range(first, min(steps, first + together))
            ]
            every = [each for step in rows for each in step]
            sizes = np.array([*map(len, every)])[:, None]
            is_real = np.arange(size) < sizes
            indices = np.repeat([each[0] for each in every], size)
            indices[is_real.ravel()] = np.concatenate(every)
            made = self.dataset.train_batch(torch.from_numpy(indices), seed=0, epoch=0)
            shares = torch.from_numpy(is_real / sizes).to(self.like, non_blocking=True)
            parts = *(each.unflatten(0, (-1, size)) for each in made), shares
            yield from zip(*(each.split([*map(len, rows)]) for each in parts), strict=True)

    def gradients(self, xs: Tensor, batch: tuple[Tensor, Tensor, Tensor], out: Tensor, scale: Tensor | None) -> Tensor:
        """Do what `Backend.gradients` does, on one of the `batches`."""
        inputs, labels, shares = batch
        losses: Tensor = self.model.gradients(xs, inputs, labels, out, buffers={}, keys=(), scale=scale, shares=shares)
        return losses
