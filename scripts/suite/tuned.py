"""The trainings on which we may try out changes to a method, and fit the rules of "auto"."""

from functools import cache, partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.optim import Optimizer

from distsgd.models.transformer import gpt
from suite.data import Batch, by_label, images, tokens
from suite.parts import Training, adamw, classified, mlp, muon, next_letter, sgd, with_lora

BERT, MASK = "google/bert_uncased_L-2_H-128_A-2", 103
USERS, ITEMS = 1500, 500


@cache
def _fixed(*shape: int) -> Tensor:
    return torch.randn(shape, generator=torch.Generator().manual_seed(sum(shape)))


def _teacher(model: nn.Module, batch: Batch) -> Tensor:
    x = torch.randn(batch.size, 16)
    return functional.mse_loss(model(x), (x @ _fixed(16, 64) / 4).tanh() @ _fixed(64, 8) / 12)


def _reconstructed(model: nn.Module, batch: Batch) -> Tensor:
    pixels = images()[0].flatten(1)
    x = pixels[batch.rows(len(pixels))]
    return functional.mse_loss(model(x), x)


def _convolutional() -> nn.Module:
    def stage(before: int, after: int) -> list[nn.Module]:
        return [nn.Conv2d(before, after, 3, 2, 1, bias=False), nn.BatchNorm2d(after), nn.ReLU()]

    return nn.Sequential(*stage(1, 16), *stage(16, 32), nn.Flatten(), mlp(512, 32, 10))


def _masked_words(model: Any, batch: Batch) -> Tensor:
    text = tokens(BERT, 32)
    rows = text[batch.rows(len(text))]
    is_masked = torch.rand(rows.shape).argsort() < 5
    hidden = model.bert(rows.masked_fill(is_masked, MASK)).last_hidden_state
    return functional.cross_entropy(model.cls(hidden[is_masked]), rows[is_masked])


def _factors() -> nn.Module:
    table = nn.Embedding(USERS + ITEMS, 12)
    nn.init.normal_(table.weight, std=0.1)
    return table


def _ratings(model: nn.Module, batch: Batch) -> Tensor:
    users, items = (torch.rand(2, batch.size) ** 2 * torch.tensor([[USERS], [ITEMS]])).long()  # some are more common
    ratings = (_fixed(USERS, 4)[users] * _fixed(ITEMS, 4)[items]).sum(1) / 2 + 0.2 * torch.randn(batch.size)
    return functional.mse_loss((model(users) * model(USERS + items)).sum(1), ratings)


def _adagrad(model: nn.Module, lr: float) -> list[Optimizer]:
    return [torch.optim.Adagrad(model.parameters(), lr, fused=True)]


def _own_classes(model: nn.Module, batch: Batch) -> Tensor:
    pixels, labels = images()
    rows = batch.unequal_rows(by_label(), own_share=0.5)
    return functional.cross_entropy(model(3 * pixels[rows] - 1), labels[rows])


def _classifier(*widths: int) -> nn.Module:
    return nn.Sequential(nn.Flatten(), mlp(196, *widths, 10))


_gpt = partial(gpt, [32], 128, layers=1, heads=2, width=48, init_std=0.05)
_bert = partial(with_lora, "AutoModelForMaskedLM", BERT, 8, ["query", "value", "dense"])
_regressor, _autoencoder = partial(mlp, 16, 128, 128, 8), partial(mlp, 196, 128, 32, 128, 196)
TRAININGS = (
    Training("regression", "an MLP without label noise", 4, 512, 128, 4096, _regressor, _teacher, adamw, 0.01),
    Training("autoencoder", "an MLP on images", 4, 512, 128, 4096, _autoencoder, _reconstructed, adamw, 0.01),
    Training("gpt-small-batch", "text from scratch", 4, 768, 4, 1024, _gpt, next_letter, adamw, 0.005),
    Training("gpt-large-batch", "text from scratch", 2, 512, 32, 1024, _gpt, next_letter, adamw, 0.01),
    Training("convolutional", "BatchNorm and SGD", 8, 256, 16, 4096, _convolutional, classified, sgd, 0.1),
    Training("bert-lora", "LoRA on a pretrained BERT", 2, 60, 4, 512, _bert, _masked_words, adamw, 0.005),
    Training("recommender", "sparse embeddings, Adagrad", 2, 2000, 64, 16384, _factors, _ratings, _adagrad, 0.2),
    Training(
        "mlp-muon", "images with Muon", 4, 200, 64, 4096, partial(_classifier, 48, 48, 48), classified, muon, 0.01
    ),
    Training(
        "skewed",
        "half of a batch has own classes",
        8,
        400,
        32,
        4096,
        partial(_classifier, 96),
        _own_classes,
        adamw,
        0.005,
    ),
)
