"""The trainings that judge a method and the rules of "auto". Never use them to choose a setting."""

import math
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.optim import Optimizer

from suite.data import Batch, by_label, images, words
from suite.parts import Training, adamw, classified, mlp, muon, next_letter, next_token, pythia_with_lora

WORDS, CONTEXT = 1000, 3


class _Gated(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.table, self.gru, self.head = nn.Embedding(128, 32), nn.GRU(32, 48, batch_first=True), nn.Linear(48, 128)

    def forward(self, rows: Tensor) -> Any:
        return self.head(self.gru(self.table(rows))[0])


class _VisionTransformer(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.patches, self.places = nn.Linear(28, 40), nn.Parameter(0.1 * torch.randn(1, 7, 40))
        layer = partial(nn.TransformerEncoderLayer, 40, 2, 80, 0, batch_first=True, norm_first=True)
        self.body, self.head = nn.Sequential(layer(), layer(), nn.LayerNorm(40)), nn.Linear(40, 10)

    def forward(self, pixels: Tensor) -> Any:
        return self.head(self.body(self.patches(pixels.view(-1, 7, 28)) + self.places).mean(1))


def _pooled() -> nn.Module:
    def stage(before: int, after: int) -> list[nn.Module]:
        return [nn.Conv2d(before, after, 3, 1, 1, bias=False), nn.BatchNorm2d(after), nn.ReLU(), nn.MaxPool2d(2)]

    return nn.Sequential(*stage(1, 8), *stage(8, 24), nn.Flatten(), nn.Dropout(0.1), mlp(216, 48, 10))


def _nesterov(model: nn.Module, lr: float) -> list[Optimizer]:
    return [torch.optim.SGD(model.parameters(), lr, momentum=0.9, weight_decay=1e-4, nesterov=True, fused=True)]


def _forecast(model: nn.Module, batch: Batch) -> Tensor:
    """Continue the sum of two waves from 48 noisy measurements."""
    size, speed, phase = torch.rand(3, batch.size, 2, 1)
    waves = (size * (speed * torch.arange(56) * 0.8 + 2 * math.pi * phase).sin()).sum(1)
    measured = waves + 0.2 * torch.randn_like(waves)
    return functional.mse_loss(model(measured[:, :48]), (waves if batch.is_held_out else measured)[:, 48:])


def _diffusion(model: nn.Module, batch: Batch) -> Tensor:
    pixels = images()[0]
    x = 3 * pixels[batch.rows(len(pixels)), 0, 3:11, 3:11].flatten(1) - 1
    angle, noise = math.pi / 2 * torch.rand(batch.size, 1), torch.randn_like(x)
    return functional.mse_loss(model(torch.cat([angle.cos() * x + angle.sin() * noise, angle], 1)), noise)


def _bag_of_words() -> nn.Module:
    table = nn.EmbeddingBag(WORDS, 24)
    nn.init.normal_(table.weight, std=0.1)
    return nn.Sequential(table, nn.Linear(24, WORDS))


def _next_word(model: nn.Module, batch: Batch) -> Tensor:
    text = words(WORDS, CONTEXT + 1)
    rows = text[batch.rows(len(text))]
    return functional.cross_entropy(model(rows[:, :CONTEXT]), rows[:, CONTEXT])


def _contrastive(model: nn.Module, batch: Batch) -> Tensor:
    """Match two views of an image, among 32 images."""
    x = images()[0][batch.unequal_rows(by_label(), own_share=0.5)].view(-1, 32, 196)
    one, other = (functional.normalize(model(functional.dropout(3 * x - 1, 0.7)), dim=2) for _ in range(2))
    return -(5 * one @ other.mT).log_softmax(2).diagonal(dim1=1, dim2=2).mean()


_pythia = partial(pythia_with_lora, 4, ["query_key_value", "dense", "dense_h_to_4h", "dense_4h_to_h"])
_waves, _denoiser = partial(mlp, 48, 128, 64, 8, activation=nn.ReLU), partial(mlp, 65, 160, 160, 64)
_encoder = partial(mlp, 196, 128, 32)
TRAININGS = (
    Training("gru", "text from scratch", 4, 700, 8, 1024, _Gated, next_letter, adamw, 0.01),
    Training(
        "vit-muon", "a vision transformer with Muon", 4, 400, 32, 4096, _VisionTransformer, classified, muon, 0.005
    ),
    Training("pythia-all-lora", "LoRA on a pretrained Pythia", 2, 80, 2, 96, _pythia, next_token, adamw, 0.002),
    Training("pooled", "BatchNorm and SGD", 2, 1000, 32, 4096, _pooled, classified, _nesterov, 0.1),
    Training("forecast", "regression with label noise", 8, 600, 32, 4096, _waves, _forecast, adamw, 0.005),
    Training("diffusion", "a generative loss", 4, 3000, 64, 4096, _denoiser, _diffusion, adamw, 0.005),
    Training("next-word", "sparse embeddings", 4, 500, 256, 4096, _bag_of_words, _next_word, adamw, 0.02),
    Training("contrastive", "half of a batch has own classes", 8, 300, 32, 4096, _encoder, _contrastive, adamw, 0.01),
)
