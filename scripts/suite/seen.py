"""More trainings on which we may try out changes. They were held out once, and showed where sparseloco was weak."""

import math
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from distsgd.models.transformer import gpt
from suite.data import Batch, by_label, images, words
from suite.parts import Training, adamw, classified, mlp, muon, next_letter, next_token, pythia_with_lora, sgd

WORDS, LATENT = 1500, 8


class _Recurrent(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.table, self.lstm, self.head = nn.Embedding(128, 24), nn.LSTM(24, 64, batch_first=True), nn.Linear(64, 128)

    def forward(self, rows: Tensor) -> Any:
        return self.head(self.lstm(self.table(rows))[0])


class _Residual(nn.Sequential):
    def forward(self, x: Tensor) -> Tensor:
        return functional.relu(x + super().forward(x))  # type: ignore[no-untyped-call]


def _resnet() -> nn.Module:
    def normed(before: int, after: int, stride: int = 1) -> list[nn.Module]:
        return [nn.Conv2d(before, after, 3, stride, 1, bias=False), nn.BatchNorm2d(after)]

    block = _Residual(*normed(24, 24), nn.ReLU(), *normed(24, 24))
    head = nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(24, 10)
    return nn.Sequential(*normed(1, 12, 2), nn.ReLU(), *normed(12, 24, 2), nn.ReLU(), block, *head)


def _friedman(model: nn.Module, batch: Batch) -> Tensor:
    """Friedman's first regression problem. Only the training labels have noise."""
    x = torch.rand(batch.size, 20)
    y = 10 * (math.pi * x[:, 0] * x[:, 1]).sin() + 20 * (x[:, 2] - 0.5) ** 2 + 10 * x[:, 3] + 5 * x[:, 4]
    noise = 0 if batch.is_held_out else torch.randn(batch.size)
    return functional.huber_loss(model(2 * x - 1)[:, 0], (y + noise - 14) / 5)


def _flow_matching(model: nn.Module, batch: Batch) -> Tensor:
    pixels = images()[0]
    x = 3 * functional.avg_pool2d(pixels[batch.rows(len(pixels))], 2).flatten(1) - 1
    time, noise = torch.rand(batch.size, 1), torch.randn_like(x)
    return functional.mse_loss(model(torch.cat([noise.lerp(x, time), time], 1)), x - noise)


def _word_vectors() -> nn.Module:
    table = nn.Embedding(2 * WORDS, 16)
    nn.init.uniform_(table.weight, -0.1, 0.1)
    return table


def _skip_gram(model: nn.Module, batch: Batch) -> Tensor:
    text = words(WORDS, 3)
    rows = text[batch.rows(len(text))]
    others = torch.cat(
        [rows[:, ::2], text[torch.randint(len(text), [batch.size])]], 1
    )  # two neighbours, three strangers
    scores = (model(rows[:, 1:2]) * model(WORDS + others)).sum(2)
    return functional.binary_cross_entropy_with_logits(scores, torch.tensor([1.0, 1, 0, 0, 0]).expand_as(scores))


def _vae() -> nn.Module:
    return nn.ModuleList([mlp(196, 96, 2 * LATENT, activation=nn.ReLU), mlp(LATENT, 96, 196, activation=nn.ReLU)])


def _evidence(model: Any, batch: Batch) -> Tensor:
    x = images()[0][batch.unequal_rows(by_label(), own_share=0.75)].flatten(1)
    mean, log_variance = model[0](x).chunk(2, 1)
    scores = model[1](mean + (log_variance / 2).exp() * torch.randn_like(mean))
    divergence: Tensor = (mean**2 + log_variance.exp() - 1 - log_variance).sum() / 2
    return (functional.binary_cross_entropy_with_logits(scores, x, reduction="sum") + divergence) / batch.size


_gpt = partial(gpt, [32], 128, layers=2, heads=2, width=32, init_std=0.05)
_pythia = partial(pythia_with_lora, 8, ["query_key_value", "dense_h_to_4h"])
_tabular, _flow = partial(mlp, 20, 96, 96, 1, activation=nn.ReLU), partial(mlp, 50, 128, 128, 49, activation=nn.SiLU)
TRAININGS = (
    Training("lstm", "text from scratch", 2, 1000, 8, 1024, _Recurrent, next_letter, adamw, 0.01),
    Training("gpt-muon", "text from scratch, with Muon", 4, 320, 16, 1024, _gpt, next_letter, muon, 0.01),
    Training("pythia-lora", "LoRA on a pretrained Pythia", 4, 96, 1, 96, _pythia, next_token, adamw, 0.001),
    Training("resnet", "BatchNorm and SGD", 4, 400, 64, 4096, _resnet, classified, sgd, 0.2),
    Training("tabular", "regression with label noise", 8, 800, 32, 4096, _tabular, _friedman, adamw, 0.01),
    Training("flow-matching", "a generative loss", 2, 4000, 64, 4096, _flow, _flow_matching, adamw, 0.005),
    Training("word2vec", "sparse embeddings", 8, 400, 128, 4096, _word_vectors, _skip_gram, adamw, 0.02),
    Training("vae", "3/4 of a batch has own classes", 4, 600, 64, 4096, _vae, _evidence, adamw, 0.005),
)
