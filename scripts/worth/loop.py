"""A user's loop, alone or with each step's samples split between machines."""

import math
from typing import Any, NamedTuple

import torch
from suite.data import HELD_OUT, Batch
from torch import nn

from distsgd import DistributedOptimizer
from worth.tasks import Task, loss_of

STEPS = 320


class Way(NamedTuple):
    """A way to share a training. The machines' work is in the ratio of `parts`."""

    parts: tuple[int, ...]
    method: str = "split_local_sgd"
    period: int = 8
    overlap: int = 0
    compression: str = "int8"
    whole_steps: bool = False

    def samples(self, rank: int, step: int, batch: int) -> slice:
        """Return a machine's part of a step."""
        total = sum(self.parts)
        first = sum(self.parts[:rank])
        last = first + self.parts[rank]
        if self.whole_steps:
            return slice(0, batch if first <= step % total < last else 0)
        return slice(batch * first // total, batch * last // total)


def schedule(step: int, steps: int) -> float:
    return min(1, (step + 1) / (0.05 * steps)) * (1 - step / steps)


def train(task: Task, lr: float, seed: int, way: Way | None = None, steps: int = STEPS) -> float:
    """Return the loss on unseen samples. Every way trains on the same samples."""
    torch.manual_seed(seed)
    model = task.model()
    trained = [each for each in model.parameters() if each.requires_grad]
    optimizer: Any = task.optimizers(model, lr)[0]
    if way:
        settings: dict[str, Any] = {"period": way.period} | ({"overlap": way.overlap} if way.overlap else {})
        optimizer = DistributedOptimizer(optimizer, model, way.method, compression=way.compression, **settings)
    torch.manual_seed(1000 + seed)
    inputs, targets = (each.split(task.batch) for each in task.draw(Batch(task.batch * steps)))
    for step in range(steps):
        own = way.samples(optimizer.rank, step, task.batch) if way else slice(0, task.batch)
        if quota := (own.stop - own.start) / task.batch:
            loss_of(model, inputs[step][own], targets[step][own]).backward()
            if task.clip:
                nn.utils.clip_grad_norm_(trained, task.clip, foreach=True)
        if way:
            optimizer._participant._stepper.worker.quota = quota
        optimizer.param_groups[0]["lr"] = lr * schedule(step, steps)
        if quota:
            optimizer.step()
        else:
            optimizer.skip()
        optimizer.zero_grad()
    if way:
        optimizer.finish()
    torch.manual_seed(77)
    with torch.no_grad():
        loss = float(loss_of(model, *task.draw(Batch(HELD_OUT, is_held_out=True))))
    return loss if math.isfinite(loss) else math.inf
