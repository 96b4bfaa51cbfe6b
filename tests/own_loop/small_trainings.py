"""Three small trainings, in a loop as a user would write it. The text is Debian's dict-gcide."""

import gzip
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, partial
from itertools import pairwise
from typing import NamedTuple
from unittest.mock import patch

import torch
from torch import Tensor, nn
from torch.nn import functional

from distsgd import DistributedOptimizer
from distsgd.core.accounting import all_reduce_bytes
from distsgd.core.choosing import Facts
from distsgd.models.transformer import gpt
from distsgd.own_loop.auto import chooser, facts
from distsgd.own_loop.auto.links import Link
from distsgd.own_loop.worker import LoopWorker

USERS, ITEMS = 1500, 500
HELD_OUT = 4096  # the first rows of the text
WARM_UP = 0.05  # of the steps
STEP_S, LATENCY_S, CODEC_S = 0.3, 0.001, 0.006  # what "auto" is told: about GPT 125M on an A100


class Training(NamedTuple):
    steps: int
    batch: int  # samples of one worker
    held_out: int  # samples
    model: Callable[[], nn.Module]
    loss: Callable[[nn.Module, int], Tensor]  # of so many samples
    optimizer: type[torch.optim.Optimizer]


def mlp(*widths: int, activation: type[nn.Module] = nn.GELU) -> nn.Sequential:
    layers = [layer for a, b in pairwise(widths) for layer in (nn.Linear(a, b), activation())]
    return nn.Sequential(*layers[:-1])


@cache
def _fixed(*shape: int) -> Tensor:
    return torch.randn(shape, generator=torch.Generator().manual_seed(sum(shape)))


def _teacher(model: nn.Module, size: int) -> Tensor:
    x = torch.randn(size, 16)
    return functional.mse_loss(model(x), (x @ _fixed(16, 64) / 4).tanh() @ _fixed(64, 8) / 12)


def _factors() -> nn.Module:
    table = nn.Embedding(USERS + ITEMS, 12)
    nn.init.normal_(table.weight, std=0.1)
    return table


def _ratings(model: nn.Module, size: int) -> Tensor:
    users, items = (torch.rand(2, size) ** 2 * torch.tensor([[USERS], [ITEMS]])).long()  # some are more common
    ratings = (_fixed(USERS, 4)[users] * _fixed(ITEMS, 4)[items]).sum(1) / 2 + 0.2 * torch.randn(size)
    return functional.mse_loss((model(users) * model(USERS + items)).sum(1), ratings)


@cache
def _letters() -> Tensor:
    with gzip.open("/usr/share/dictd/gcide.dict.dz") as file:
        text = " ".join(file.read(6_000_000).decode("ascii", "ignore").split())
    letters = torch.frombuffer(bytearray(text.encode()), dtype=torch.uint8)
    rows = letters[: len(letters) // 33 * 33].view(-1, 33).long()
    return rows[torch.randperm(len(rows), generator=torch.Generator())]


def _next_letter(model: nn.Module, size: int) -> Tensor:
    text = _letters()
    rows = text[torch.randint(HELD_OUT, len(text), [size])] if model.training else text[:size]
    return functional.cross_entropy(model(rows[:, :-1]).flatten(0, 1), rows[:, 1:].flatten())


_gpt = partial(gpt, [32], 128, layers=1, heads=2, width=48, init_std=0.05)
TRAININGS = {
    "regression": Training(512, 128, 4096, partial(mlp, 16, 128, 128, 8), _teacher, torch.optim.AdamW),
    "gpt-small-batch": Training(768, 4, 1024, _gpt, _next_letter, torch.optim.AdamW),
    "recommender": Training(2000, 64, 16384, _factors, _ratings, torch.optim.Adagrad),
}


def schedule(step: int, steps: int) -> float:
    return min(1, (step + 1) / (WARM_UP * steps)) * math.cos(step / steps * math.pi / 2) ** 2


def train(training: Training, lr: float, **arguments: object) -> float:
    """Return the held-out loss. Without `arguments` for distsgd, train alone."""
    torch.manual_seed(0)
    model = training.model().train()
    optimizer, rank = training.optimizer(model.parameters(), lr, fused=True), 0
    if arguments:
        optimizer = DistributedOptimizer([optimizer], model, **arguments)
        rank = optimizer.rank
    torch.manual_seed(1000 + rank)
    for step in range(training.steps):
        training.loss(model, training.batch).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 1.0, foreach=True)
        for group in optimizer.param_groups:
            group["lr"] = lr * schedule(step, training.steps)
        optimizer.step()
        optimizer.zero_grad()
    if arguments:
        optimizer.finish()
    torch.manual_seed(77)
    with torch.no_grad():
        return float(training.loss(model.eval(), training.held_out))


@contextmanager
def measuring(link: int) -> Iterator[None]:
    """Give "auto" fixed times in place of this machine's, so that a seed always gives the same run.

    A plain all-reduce takes as long as `link` steps.
    """

    def measure_link(worker: LoopWorker, nbytes: int, enough_s: float) -> Link:
        return Link(LATENCY_S, all_reduce_bytes(nbytes, worker.size) / (link * STEP_S), worker.size)

    def with_steps(known: Facts, *_: object) -> Facts:
        return replace(known, step_s=STEP_S)

    def with_costs(known: Facts, worker: LoopWorker) -> Facts:
        return replace(known, codec_s=dict.fromkeys(timed(known, worker).codec_s, CODEC_S))

    timed = facts.with_costs
    with (
        patch.object(chooser, "measure_link", measure_link),
        patch.multiple(facts, with_steps=with_steps, with_costs=with_costs),
    ):
        yield
