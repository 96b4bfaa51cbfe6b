"""The training loop that all contestants run."""

import math
import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from trainings.auto_tasks import ADAMW, dictionary

from contest.contestants import WRAPPERS, Loop
from contest.rules import BATCH, GRADIENT_S, Run, new_model
from distsgd.core.seeds import stream_seed

HELD_OUT = 1024


class End(NamedTuple):
    time_s: float  # by `time.monotonic`, before the evaluation
    loss: float
    choice: dict[str, Any] | None  # of "auto"


def _loss(model: nn.Module, rows: Tensor) -> Tensor:
    x, y = dictionary()
    return nn.functional.cross_entropy(model(x[rows]).flatten(0, 1), y[rows].flatten())


def train(run: Run, rank: int, tell_step: Callable[[int], None]) -> End:
    """Train with AdamW, clipping, a warm-up and a cosine schedule. Only rank 0 evaluates."""

    def sleep_until(share: float) -> None:
        if run.links:
            time.sleep(max(0.0, begun_s + share * GRADIENT_S * run.links.slowdown - time.monotonic()))

    torch.manual_seed(run.seed)
    model, entry, rows = new_model(), run.entry, len(dictionary()[0])
    next(model.parameters()).register_hook(lambda _: sleep_until(1))  # at the end of the backward pass
    plain = Loop(model, ADAMW(model.parameters(), entry.lr), iter(range(run.steps)))
    with WRAPPERS[entry.contestant](plain, run, rank) as (wrapped, optimizer, steps):
        for step in steps:
            tell_step(step)
            begun_s, accumulates = time.monotonic(), (step + 1) % entry.accumulation
            stream = torch.Generator().manual_seed(stream_seed(run.seed, "batch", rank, step))
            with wrapped.no_sync() if accumulates and wrapped is not model else nullcontext():
                loss = _loss(wrapped, torch.randint(HELD_OUT, rows, [BATCH], generator=stream))
                sleep_until(1 / 3)
                torch.autograd.backward(loss / entry.accumulation)
            if not accumulates:
                done = (step + 1 - entry.accumulation / 2) / run.steps
                optimizer.param_groups[0]["lr"] = entry.lr * min(1, 8 * done) * math.cos(done * math.pi / 2) ** 2
                nn.utils.clip_grad_norm_(model.parameters(), 1.0, foreach=True)
                optimizer.step()
                optimizer.zero_grad()
    end_s = time.monotonic()
    with torch.no_grad():
        held_out = (
            math.nan if rank else sum(float(_loss(model, each)) for each in torch.arange(HELD_OUT).chunk(16)) / 16
        )
    return End(end_s, held_out if math.isfinite(held_out) else math.inf, getattr(optimizer, "choice", None))
