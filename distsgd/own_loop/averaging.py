"""Puts the average of all workers' models into the user's model, and takes it out again."""

import warnings
from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.algorithms.worker import Vector
from distsgd.own_loop.flat_model import FlatModel, reshard
from distsgd.own_loop.stepper import Stepper


class Weights(NamedTuple):
    x: Vector
    statistics: list[Tensor]

    @classmethod
    def of(cls, flat: FlatModel) -> "Weights":
        return cls(flat.read().clone(), [buffer.clone() for buffer in flat.statistics()])

    def put_into(self, flat: FlatModel) -> None:
        reshard(flat.model)
        flat.write(self.x)
        for buffer, value in zip(flat.statistics(), self.statistics, strict=True):
            buffer.copy_(value)


def own_weights(stepper: Stepper) -> Weights:
    """Return this worker's model, without copying it."""
    flat, x = stepper.flat, stepper.iterate
    return Weights(flat.read() if x is None or flat.shows(x) else x, flat.statistics())


def average(stepper: Stepper) -> Weights:
    """Return the mean of all workers' models. Integer buffers stay as they are. All processes must call this."""
    worker, (x, statistics) = stepper.worker, own_weights(stepper)
    with stepper.watch:
        if has_drifted := stepper.method.keeps_workers_equal and worker.differs():
            warnings.warn(
                f"the workers' models have drifted apart, although {stepper.method.name} should keep them equal; "
                "all ranks must run the same backward passes and the same clipping in each step",
                stacklevel=3,
            )
        if has_drifted or not stepper.method.keeps_workers_equal:
            x = worker.wire.gathered(worker.uncounted_mean(worker.wire.share(x)), len(x))
        if floating := [buffer.flatten() for buffer in statistics if buffer.is_floating_point()]:
            mean = worker.uncounted_mean(torch.cat(floating).double(), of_processes=True)  # constants stay exact
            pieces = iter(mean.split([*map(len, floating)]))
            statistics = [next(pieces).view(each.shape) if each.is_floating_point() else each for each in statistics]
    return Weights(x, statistics)
