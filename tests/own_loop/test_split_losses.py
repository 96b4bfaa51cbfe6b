"""A batch is only cut if its loss follows from those of its parts."""

import weakref
from contextlib import nullcontext

import pytest
import torch
from torch import nn
from torch.nn.functional import (
    binary_cross_entropy_with_logits,
    cosine_similarity,
    cross_entropy,
    logsigmoid,
    mse_loss,
    normalize,
)

from distsgd.split_batch.cutting.activations import release
from distsgd.split_batch.cutting.gradient_check import Measured, best_way
from distsgd.split_batch.cutting.looks import Looks
from distsgd.split_batch.cutting.loss_graph import by_its_graph
from distsgd.split_batch.cutting.losses import fitting, tokens_of, weights_by_way
from distsgd.split_batch.options import Cutting, Loss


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
    "class weights on some of the labels": (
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
    whole, *of_parts = (loss_of(each).item() for each in (batch, *parts))
    ways = fitting(weights_by_way(batch, parts, [2, 4]), whole, of_parts, False)
    assert next(iter(ways), Cutting(Loss.JOINT)) == expected


def test_a_scripts_own_padding_is_found(task):
    model, words, is_padding = task
    batch = words.masked_fill(is_padding, 0), words
    cutting = by_its_graph(cross_entropy(model(words).flatten(0, 1), batch[0].flatten(), ignore_index=0), batch, 6)
    assert tokens_of(batch, cutting, 6) == [2, 3, 4, 5, 6, 7]


COUPLED = {
    "centred outputs": lambda y, _: (y - y.mean(0)).square().mean(),
    "a softmax over the samples": lambda y, _: y.log_softmax(0)[:, 0].mean(),
    "Dice": lambda y, labels: 1 - (y[:, 0] * labels).sum() / (y[:, 0].sum() + labels.sum()),
}


@pytest.mark.parametrize("loss", COUPLED.values(), ids=COUPLED)
def test_a_summand_that_reaches_several_samples_keeps_the_batch_whole(loss):
    torch.manual_seed(0)
    labels = torch.arange(6) % 3
    assert by_its_graph(loss(nn.Linear(4, 3)(torch.randn(6, 4)), labels), [labels], 6) == Cutting(Loss.JOINT)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize("is_known", [True, False])
def test_gradients_show_class_weights_where_all_samples_have_one_loss(dtype, is_known):
    """If the weights are not known, no way fits."""
    torch.manual_seed(0)
    class_weights = torch.tensor([1.0, 4.0])
    weight = torch.zeros(16, 2, dtype=dtype, requires_grad=True)
    whole = {"labels": torch.tensor([0, 0, 0, 1, 1, 1, 1, 1]), "x": torch.randn(8, 16, dtype=dtype)}
    parts = [{key: each[rows] for key, each in whole.items()} for rows in (slice(3), slice(3, 8))]

    def measured(batch):
        loss = cross_entropy((batch["x"] @ weight).float(), batch["labels"], class_weights)
        return Measured(loss.item(), [torch.autograd.grad(loss, weight)[0].flatten().float()])

    ways = weights_by_way(whole, parts, [3, 5], class_weights if is_known else None)
    found = best_way(ways, measured(whole), [*map(measured, parts)], is_coarse=dtype == torch.bfloat16)
    assert found == (Cutting(Loss.TOKEN_MEAN, has_class_weights=1) if is_known else Cutting(Loss.JOINT))


@pytest.mark.parametrize("has_hooks", [False, True])
def test_a_pass_without_samples_frees_its_activations_and_computes_no_gradient(has_hooks):
    model = nn.Sequential(nn.Linear(4, 4), nn.Tanh(), nn.Linear(4, 4), nn.LayerNorm(4, bias=False), nn.Linear(4, 1))
    kept = []
    for layer in model[2:]:
        layer.register_forward_pre_hook(lambda _, inputs: kept.append(weakref.ref(inputs[0].untyped_storage())))
    with (
        torch.autograd.graph.saved_tensors_hooks(torch.Tensor.detach, torch.Tensor.detach)
        if has_hooks
        else nullcontext()
    ):
        loss = model(torch.ones(2, 4)).mean()
    assert all(each() is not None for each in kept)
    release(loss)
    assert all(each() is None for each in kept)
    assert all(each.grad is None for each in model.parameters())


WEIGHTS = torch.tensor([0.3, 1.0, 4.0])


def each_loss(y, labels, weights=None):
    return cross_entropy(y, labels, weights, reduction="none")


def binary(y, labels, weight):
    return binary_cross_entropy_with_logits(y[:, 0], labels.gt(0).float(), pos_weight=weight)


WEIGHTED = {  # whether it can be cut, and the loss from the outputs, the labels and the model's weight
    "fixed weights": (True, lambda y, labels, _: (WEIGHTS[labels] * each_loss(y, labels)).mean()),
    "a fixed pos_weight": (True, lambda y, labels, _: binary(y, labels, torch.tensor(3.0))),
    "a mean and a penalty": (True, lambda y, labels, weight: cross_entropy(y, labels) + weight.abs().sum()),
    "a sum and a penalty": (False, lambda y, labels, weight: each_loss(y, labels).sum() + weight.abs().sum()),
    "a mean times the size": (False, lambda y, labels, _: cross_entropy(y, labels) * len(y)),
    "weights with the sum 1": (False, lambda y, labels, _: (WEIGHTS[labels].softmax(0) * each_loss(y, labels)).sum()),
    "a small sum of weights": (False, lambda y, labels, _: each_loss(y, labels).sum() / (WEIGHTS[labels] / 40).sum()),
    "a mean of weights": (False, lambda y, labels, _: (each_loss(y, labels) / WEIGHTS[labels].mean()).mean()),
    "centred advantages": (False, lambda y, labels, _: ((labels - labels.float().mean()) * y[:, 0]).mean()),
    "the batch's pos_weight": (False, lambda y, labels, _: binary(y, labels, 1 / labels.float().mean())),
    "the batch's classes": (
        False,
        lambda y, labels, _: each_loss(y, labels, 1 / (1 + labels.bincount(minlength=3))).mean(),
    ),
}


@pytest.mark.parametrize(("is_cuttable", "loss"), WEIGHTED.values(), ids=WEIGHTED)
def test_weights_that_depend_on_the_batch_keep_it_whole(is_cuttable, loss):
    torch.manual_seed(0)
    model = nn.Linear(4, 3)
    looks = Looks()
    for labels in torch.randint(3, (4, 16)):
        looks.look_at(loss(model(torch.randn(16, 4)), labels, model.weight), [labels], 16, may_differentiate=True)
    assert looks.cutting == Cutting(Loss.MEAN if is_cuttable else Loss.JOINT)
