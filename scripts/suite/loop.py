"""The script that all trainings share. It is what a user would write."""

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import nn

from distsgd import DistributedOptimizer
from suite.data import Batch
from suite.parts import Training

WARM_UP = 0.05  # of the steps


class End(NamedTuple):
    loss: float  # on held-out data
    traffic: float = 0.0  # as a fraction of AllReduce's
    choice: dict[str, Any] | None = None  # of "auto"
    spans: Sequence[Sequence[float]] = ()  # the speed-ups that it has promised, in the order of time


def schedule(step: int, steps: int) -> float:
    return min(1, (step + 1) / (WARM_UP * steps)) * math.cos(step / steps * math.pi / 2) ** 2


def train(training: Training, lr: float, seed: int, arguments: Mapping[str, Any] | None = None) -> End:
    """Train with clipping, a warm-up and a cosine schedule. Without `arguments` for distsgd, train alone."""
    torch.manual_seed(seed)
    model = training.model().train()
    optimizers = training.optimizers(model, lr)
    batch, trained = Batch(training.batch), [each for each in model.parameters() if each.requires_grad]
    if shared := arguments and DistributedOptimizer(optimizers, model, **arguments):
        optimizers, batch = [shared], batch._replace(worker=shared.rank, workers=shared.workers)
    torch.manual_seed(1000 * (seed + 1) + batch.worker)
    spans: list[list[float]] = []
    for step in range(training.steps):
        if (
            shared
            and step in (training.steps // 4, training.steps - 1)
            and "least_speedup" in (stats := shared.stats())
        ):
            spans.append([round(stats[key], 3) for key in ("least_speedup", "most_speedup")])
        training.loss(model, batch).backward()
        nn.utils.clip_grad_norm_(trained, 1.0, foreach=True)
        for optimizer in optimizers:
            for group in optimizer.param_groups:
                group["lr"] = lr * schedule(step, training.steps)
            optimizer.step()
            optimizer.zero_grad()
    if not shared:
        return End(held_out_loss(training, model))
    shared.finish()
    stats, loss = shared.stats(), math.nan if shared.rank else held_out_loss(training, model)
    return End(loss, stats["bytes_sent"] / stats["allreduce_bytes"], shared.choice, spans)


@torch.no_grad()
def held_out_loss(training: Training, model: nn.Module) -> float:
    torch.manual_seed(77)
    loss = float(training.loss(model.eval(), Batch(training.held_out, is_held_out=True)))
    return loss if math.isfinite(loss) else math.inf
