"""A user's loop, alone or with each step's samples split between machines."""

import math
from typing import Any, NamedTuple

import torch
from torch import nn

from distsgd import DistributedOptimizer
from efficiency.data import HELD_OUT, Batch
from efficiency.tasks import Task, loss_of

STEPS = 320


class Way(NamedTuple):
    """A way to share a training between equal machines."""

    machines: int
    method: str = "split_local_sgd"
    period: int = 8  # of local steps
    overlap: int = 0
    bits: int = 8


def wrapped(inner: Any, model: nn.Module, way: Way) -> Any:
    if way.method == "step_ahead":
        return DistributedOptimizer(inner, model, way.method, compression={"name": "rotated", "bits": way.bits})
    settings: dict[str, Any] = {"period": way.period} | ({"overlap": way.overlap} if way.overlap else {})
    return DistributedOptimizer(inner, model, way.method, compression=f"int{way.bits}", **settings)


def schedule(step: int, steps: int) -> float:
    return min(1, (step + 1) / (0.05 * steps)) * (1 - step / steps)


def train(task: Task, lr: float, seed: int, way: Way | None = None, steps: int = STEPS) -> float:
    """Return the loss on unseen samples. Every way trains on the same samples."""
    torch.manual_seed(seed)
    model = task.model()
    trained = [each for each in model.parameters() if each.requires_grad]
    inner = task.optimizer(model, lr)
    optimizer: Any = wrapped(inner, model, way) if way else inner
    size = task.batch // way.machines if way else task.batch
    own = slice(size * optimizer.rank, size * (optimizer.rank + 1)) if way else slice(None)
    torch.manual_seed(1000 + seed)
    inputs, targets = (each.split(task.batch) for each in task.draw(Batch(task.batch * steps)))
    for step in range(steps):
        loss_of(model, inputs[step][own], targets[step][own]).backward()
        if task.clip:
            nn.utils.clip_grad_norm_(trained, task.clip, foreach=True)
        if way:
            optimizer._participant._stepper.worker.quota = 1 / way.machines  # as `distsgd start` does
        optimizer.param_groups[0]["lr"] = lr * schedule(step, steps)
        optimizer.step()
        optimizer.zero_grad()
    if way:
        optimizer.finish()
    torch.manual_seed(77)
    with torch.no_grad():
        loss = float(loss_of(model, *task.draw(Batch(HELD_OUT, is_held_out=True))))
    return loss if math.isfinite(loss) else math.inf
