"""Tiny trainings. They are held out: none may be used to choose a rule or a setting of a method."""

import copy
import math
from collections.abc import Callable
from functools import cache, partial
from itertools import pairwise
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.optim import Optimizer

from efficiency.data import Batch, images, letters

Samples = tuple[Tensor, Tensor]  # inputs and targets
CONTEXT = 8
WIDTH = 32


class Task(NamedTuple):
    """A user's training. `batch` counts the samples of a whole step."""

    model: Callable[[], nn.Module]
    draw: Callable[[Batch], Samples]
    batch: int
    optimizer: Callable[[nn.Module, float], Optimizer]
    first_lr: float  # where the search for the best rate begins
    clip: float | None = 1.0


def mlp(*widths: int, activation: type[nn.Module]) -> nn.Sequential:
    layers = [layer for a, b in pairwise(widths) for layer in (nn.Linear(a, b), activation())]
    return nn.Sequential(*layers[:-1])


def adamw(model: nn.Module, lr: float) -> Optimizer:
    return torch.optim.AdamW([each for each in model.parameters() if each.requires_grad], lr, fused=True)


def sgd(model: nn.Module, lr: float) -> Optimizer:
    return torch.optim.SGD(model.parameters(), lr, momentum=0.9, weight_decay=5e-4, fused=True)


def loss_of(model: Callable[[Tensor], Tensor], inputs: Tensor, targets: Tensor) -> Tensor:
    if targets.is_floating_point():
        return (model(inputs) - targets).square().mean()
    return functional.cross_entropy(model(inputs).flatten(0, -2), targets.flatten())


def _text(batch: Batch, backwards: bool = False) -> Samples:
    text = letters(CONTEXT + 1)
    rows = text[batch.rows(len(text))]
    rows = rows.flip(1) if backwards else rows
    return rows[:, :-1], rows[:, 1:]


def _last_letter(batch: Batch, backwards: bool = False) -> Samples:
    inputs, targets = _text(batch, backwards)
    return inputs[:, -4:], targets[:, -1]


def _clothes(batch: Batch, turned: bool = False) -> Samples:
    pixels, labels = images()
    rows = batch.rows(len(labels))
    return 3 * (pixels[rows].mT if turned else pixels[rows]).flatten(1) - 1, labels[rows]


def _waves(batch: Batch) -> Samples:
    size, speed, phase = torch.rand(3, batch.size, 2, 1)
    waves = (size * (0.8 * speed * torch.arange(32) + 2 * math.pi * phase).sin()).sum(1)
    return waves[:, :24] + 0.2 * torch.randn(batch.size, 24), waves[:, 24:]


class _Transformer(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.table = nn.Embedding(128, WIDTH)
        self.places = nn.Parameter(torch.randn(CONTEXT, WIDTH))
        self.norm = nn.LayerNorm(WIDTH, elementwise_affine=False)
        self.attention = nn.Linear(WIDTH, 3 * WIDTH)
        self.dense = mlp(WIDTH, 2 * WIDTH, WIDTH, activation=nn.SiLU)
        self.head = nn.Linear(WIDTH, 128)

    def forward(self, rows: Tensor) -> Any:
        x = self.table(rows) + self.places
        query, key, value = self.attention(self.norm(x))[:, None].chunk(3, -1)
        x = x + functional.scaled_dot_product_attention(query, key, value, is_causal=True)[:, 0]
        return self.head(self.norm(x + self.dense(self.norm(x))))


class _Adapted(nn.Module):
    def __init__(self, frozen: nn.Linear) -> None:
        super().__init__()
        self.frozen = frozen
        self.down = nn.Linear(frozen.in_features, 8, bias=False)
        self.up = nn.Linear(8, frozen.out_features, bias=False)
        nn.init.zeros_(self.up.weight)

    def forward(self, x: Tensor) -> Any:
        return self.frozen(x) + 2 * self.up(self.down(x))


def _speller() -> nn.Module:
    return nn.Sequential(nn.Embedding(128, 12), nn.Flatten(), mlp(48, 48, 128, activation=nn.SiLU))


def _convolutions() -> nn.Module:
    first = nn.Conv2d(1, 8, 4, 2)
    return nn.Sequential(nn.Unflatten(1, (1, 14, 14)), first, nn.ReLU(), nn.Flatten(), _dense(288, 32, 10)())


def _dense(*widths: int) -> Callable[[], nn.Module]:
    return partial(mlp, *widths, activation=nn.ReLU)


@cache
def _pretrained(build: Callable[[], nn.Module], draw: Callable[[Batch, bool], Samples]) -> nn.Module:
    """Train on related data: text that runs backwards, or turned images."""
    with torch.random.fork_rng():
        torch.manual_seed(5)
        model = build()
        optimizer = adamw(model, 0.005)
        for _ in range(500):
            loss_of(model, *draw(Batch(32), True)).backward()
            optimizer.step()
            optimizer.zero_grad()
    return model


def _full(build: Callable[[], nn.Module], draw: Callable[[Batch, bool], Samples]) -> nn.Module:
    return copy.deepcopy(_pretrained(build, draw))


def _lora(build: Callable[[], nn.Module], draw: Callable[[Batch, bool], Samples]) -> nn.Module:
    model = _full(build, draw).requires_grad_(False)
    for name, layer in [*model.named_modules()]:
        if isinstance(layer, nn.Linear):
            model.set_submodule(name, _Adapted(layer))
    return model


TASKS = {
    "lora-transformer": Task(partial(_lora, _Transformer, _text), _text, 16, adamw, 0.02),
    "full-images": Task(partial(_full, _dense(196, 64, 32, 10), _clothes), _clothes, 32, adamw, 0.01),
    "forecast": Task(_dense(24, 64, 64, 8), _waves, 64, adamw, 0.02),
    "sgd-clipped-cnn": Task(_convolutions, _clothes, 32, sgd, 0.1),
    "sgd-text": Task(_speller, _last_letter, 64, sgd, 0.2, clip=None),
}
