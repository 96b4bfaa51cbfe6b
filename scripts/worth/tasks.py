"""Tiny trainings. Only those in `TUNING` may be used to choose a rule or a setting."""

import copy
import math
from collections.abc import Callable
from functools import cache, partial
from typing import Any, NamedTuple

import torch
from suite.data import Batch, images, letters
from suite.parts import adamw, mlp, sgd
from torch import Tensor, nn
from torch.nn import functional
from torch.optim import Optimizer

Samples = tuple[Tensor, Tensor]  # inputs and targets
CONTEXT = 8
WIDTH = 32


class Task(NamedTuple):
    """A user's training. `batch` counts the samples of a whole step."""

    name: str
    model: Callable[[], nn.Module]
    draw: Callable[[Batch], Samples]
    batch: int
    optimizers: Callable[[nn.Module, float], list[Optimizer]]
    first_lr: float  # where the search for the best rate begins
    clip: float | None = 1.0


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


def _lower_half(batch: Batch) -> Samples:
    pixels, _ = _clothes(batch)
    return pixels[:, :98], pixels[:, 98:]


def _field(batch: Batch) -> Samples:
    directions = 2 * torch.randn(3, 24, generator=torch.Generator())
    angles = (2 * torch.rand(batch.size, 3) - 1) @ directions
    return torch.cat([angles[:, 8:].sin(), angles[:, 8:].cos()], 1), angles[:, :8].sin().sum(1, keepdim=True).tanh()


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
        [optimizer] = adamw(model, 0.005)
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


TUNING = (
    Task("lora-images", partial(_lora, _dense(196, 48, 48, 10), _clothes), _clothes, 32, adamw, 0.01),
    Task("full-text", partial(_full, _speller, _last_letter), _last_letter, 64, adamw, 0.02),
    Task("field", partial(mlp, 32, 48, 48, 1, activation=nn.SiLU), _field, 64, adamw, 0.04),
    Task("sgd-clipped-mlp", _dense(196, 32, 10), _clothes, 32, sgd, 0.1),
    Task("sgd-inpainting", _dense(98, 32, 98), _lower_half, 32, sgd, 0.4, clip=None),
)
HELD_OUT = (
    Task("lora-transformer", partial(_lora, _Transformer, _text), _text, 16, adamw, 0.02),
    Task("full-images", partial(_full, _dense(196, 64, 32, 10), _clothes), _clothes, 32, adamw, 0.01),
    Task("forecast", _dense(24, 64, 64, 8), _waves, 64, adamw, 0.02),
    Task("sgd-clipped-cnn", _convolutions, _clothes, 32, sgd, 0.1),
    Task("sgd-text", _speller, _last_letter, 64, sgd, 0.2, clip=None),
)
