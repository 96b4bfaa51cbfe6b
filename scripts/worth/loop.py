"""A user's loop, alone or with each step's samples split between machines."""

import math
from typing import Any, NamedTuple

import torch
from suite.data import HELD_OUT, Batch
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.split_batch.lockstep.swings import Swings, sketch_of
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
    bits: int = 0  # of step_ahead
    may_leave: bool = False  # step_ahead for local steps, by the rules of "auto"

    def samples(self, rank: int, step: int, batch: int) -> slice:
        """Return a machine's part of a step."""
        total = sum(self.parts)
        first = sum(self.parts[:rank])
        last = first + self.parts[rank]
        if self.whole_steps:
            return slice(0, batch if first <= step % total < last else 0)
        return slice(batch * first // total, batch * last // total)


class Guard:
    """The notes from which "auto" sees that step_ahead is unstable."""

    def __init__(self) -> None:
        self.swings = Swings()

    def write(self, gradient: Any) -> list[float]:
        return sketch_of(gradient)

    def read(self, step: int, notes: dict[int, list[float]]) -> None:
        self.swings.note(notes)


def wrapped(inner: Any, model: nn.Module, way: Way) -> Any:
    if way.bits and not (way.may_leave and inner.defaults.get("momentum")):
        return DistributedOptimizer(inner, model, "step_ahead", compression={"name": "rotated", "bits": way.bits})
    settings: dict[str, Any] = {"period": way.period} | ({"overlap": way.overlap} if way.overlap else {})
    return DistributedOptimizer(inner, model, way.method, compression=way.compression, **settings)


def schedule(step: int, steps: int) -> float:
    return min(1, (step + 1) / (0.05 * steps)) * (1 - step / steps)


def train(task: Task, lr: float, seed: int, way: Way | None = None, steps: int = STEPS) -> float:
    """Return the loss on unseen samples. Every way trains on the same samples."""
    torch.manual_seed(seed)
    model = task.model()
    trained = [each for each in model.parameters() if each.requires_grad]
    inner = task.optimizers(model, lr)[0]
    optimizer: Any = wrapped(inner, model, way) if way else inner
    guard = Guard()
    if way and way.may_leave:
        optimizer._participant._stepper.worker.late.notes = guard
    torch.manual_seed(1000 + seed)
    inputs, targets = (each.split(task.batch) for each in task.draw(Batch(task.batch * steps)))
    for step in range(steps):
        if way and guard.swings.were_too_large:
            guard = Guard()
            optimizer.finish()
            optimizer = wrapped(inner, model, way._replace(bits=0))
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
