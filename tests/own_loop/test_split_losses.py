"""A batch is only cut if its loss follows from those of its parts."""

import pytest
import torch
from torch import nn
from torch.nn.functional import cosine_similarity, cross_entropy, logsigmoid, mse_loss, normalize

from distsgd.own_loop.split.loss_graph import by_its_graph
from distsgd.own_loop.split.losses import by_trying, tokens_of
from distsgd.own_loop.split.terms import Cutting, Loss


def diagonal(scores):
    return cross_entropy(scores, torch.arange(len(scores)))


LOSSES = {
    "classes": (Cutting(Loss.MEAN), lambda y, labels: cross_entropy(y[:, 0], labels[:, 0])),
    "squares": (Cutting(Loss.SUM), lambda y, _: mse_loss(y, y * 0, reduction="sum") - 0.5 * y.sum()),
    "tokens": (Cutting(Loss.TOKEN_MEAN), lambda y, labels: cross_entropy(y.transpose(1, 2), labels)),
    "next tokens": (
        Cutting(Loss.TOKEN_MEAN, skipped=1),
        lambda y, labels: cross_entropy(y[:, :-1].flatten(0, 1), labels[:, 1:].flatten()) / 4,
    ),
    "in-batch negatives": (Cutting(Loss.JOINT), lambda y, _: diagonal(normalize(y[:, 0]) @ normalize(y[:, 1]).T)),
    "by broadcasting": (Cutting(Loss.JOINT), lambda y, _: diagonal(cosine_similarity(y[:, :1], y[None, :, 1], -1))),
    "by einsum": (Cutting(Loss.JOINT), lambda y, _: torch.einsum("id,jd->ij", y[:, 0], y[:, 1]).logsumexp(1).mean()),
    "class weights": (
        Cutting(Loss.JOINT),
        lambda y, labels: cross_entropy(y[:, 0], labels[:, 0], 9 ** torch.arange(9.0)),
    ),
    "a ratio": (Cutting(Loss.JOINT), lambda y, _: y[:, 0].sum() / y[:, 1].sum()),
    "a scaled sum": (Cutting(Loss.MEAN), lambda y, _: y.square().sum() * (1 / len(y))),
    "many terms": (Cutting(Loss.MEAN), lambda y, _: sum(y.square().mean() for _ in range(1100))),
    "smoothed": (Cutting(Loss.TOKEN_MEAN), lambda y, labels: cross_entropy(y.mT, labels, label_smoothing=0.1)),
    "masked": (Cutting(Loss.TOKEN_MEAN), lambda y, labels: (y[..., 0].exp() * (labels > 0)).sum() / (labels > 0).sum()),
    "all pairs": (Cutting(Loss.JOINT), lambda y, _: -logsigmoid(y[:, 0] @ y[:, 1].T).sum() / len(y) ** 0.5),
}


@pytest.fixture
def task():
    torch.manual_seed(0)
    words = torch.randint(1, 9, (6, 7))
    is_padding = torch.arange(7) >= torch.arange(2, 8)[:, None]
    return nn.Sequential(nn.Embedding(9, 5), nn.Linear(5, 9, bias=False)), words, is_padding


@pytest.mark.parametrize(("expected", "loss"), LOSSES.values(), ids=LOSSES)
def test_both_ways_find_the_rule(task, expected, loss):
    model, words, is_padding = task
    batch = {"labels": words.masked_fill(is_padding, -100), "words": words}
    parts = [{key: each[rows] for key, each in batch.items()} for rows in (slice(2), slice(2, 6))]

    def loss_of(batch):
        return loss(model(batch["words"]), batch["labels"])

    assert by_its_graph(loss_of(batch), batch, 6) == expected
    assert by_trying(lambda each: loss_of(each).item(), batch, parts, [2, 4]) == expected


def test_a_scripts_own_padding_is_found(task):
    model, words, is_padding = task
    batch = words.masked_fill(is_padding, 0), words
    cutting = by_its_graph(cross_entropy(model(words).flatten(0, 1), batch[0].flatten(), ignore_index=0), batch, 6)
    assert tokens_of(batch, cutting, 6) == [2, 3, 4, 5, 6, 7]
