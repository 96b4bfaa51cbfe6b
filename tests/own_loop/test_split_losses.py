"""A batch is only cut if its loss follows from those of its parts."""

import weakref
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace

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
    scaled_dot_product_attention,
)
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import default_collate

from distsgd.integrations.split.proving import Proof
from distsgd.split_batch.batch_norm import BatchNorms
from distsgd.split_batch.cutting.activations import release
from distsgd.split_batch.cutting.losses import tokens_of
from distsgd.split_batch.options import Cutting, Loss, StepOptions
from distsgd.split_batch.shape import Shape

JOINT = Cutting(Loss.JOINT)


def proven(model, loss_of, data, collate=default_collate, size=6, is_free=True):
    """Return the answer of a proof. Unless its step `is_free`, the weights move between its passes."""
    shape = Shape(None, size, 1, 1)
    answers = []
    split = SimpleNamespace(parameters=[*model.parameters()], is_sharded=False, batch_norms=BatchNorms(model))
    split.asked_for_proof, split.answer = 0, lambda cutting, *_: answers.append(cutting)
    split.options = StepOptions(shape=shape, own=shape, is_free=is_free)
    split.weights_and_buffers = [*model.state_dict().values()]

    def read(*batches):
        return [collate([data[each] for each in batch]) for batch in batches]

    proof = Proof(split, lambda count: [each * len(data) // count for each in range(count)], read, Path("nowhere"))
    while not answers:
        before = [each.clone() for each in split.weights_and_buffers]
        for _, batch in proof.coming():
            proof.begin_pass()
            loss = loss_of(batch)
            proof.backward(partial(lambda loss, factor: (loss * factor).backward(), loss), loss, {})
        assert all(map(torch.equal, before, split.weights_and_buffers))
        assert not any(each.grad is not None and each.grad.any() for each in model.parameters())
        split.parameters[0].data.add_(0.1)
    return answers[0]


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
    "a mean times the size": (Cutting(Loss.SUM), lambda y, _: y.square().mean() * len(y)),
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


@pytest.mark.parametrize("is_free", [True, False])
@pytest.mark.parametrize(("expected", "loss"), LOSSES.values(), ids=LOSSES)
def test_a_proof_finds_the_rule(task, expected, loss, is_free):
    model, words, is_padding = task
    data = [{"labels": own.masked_fill(mask, -100), "words": own} for own, mask in zip(words, is_padding, strict=True)]
    assert proven(model, lambda batch: loss(model(batch["words"]), batch["labels"]), data, is_free=is_free) == expected


def test_a_scripts_own_padding_is_found(task):
    model, words, is_padding = task
    batch = [words.masked_fill(is_padding, 0), words]

    def loss_of(batch):
        return cross_entropy(model(batch[1]).flatten(0, 1), batch[0].flatten(), ignore_index=0)

    assert tokens_of(batch, proven(model, loss_of, [*zip(*batch, strict=True)]), 6) == [2, 3, 4, 5, 6, 7]


def points(dtype=torch.float32):
    torch.manual_seed(0)
    return [*zip(torch.randn(48, 4, dtype=dtype), torch.randint(3, (48,)), strict=True)]


COUPLED = {
    "centred outputs": lambda y, _: (y - y.mean(0)).square().mean(),
    "a softmax over the samples": lambda y, _: y.log_softmax(0)[:, 0].mean(),
    "Dice": lambda y, labels: 1 - (y[:, 0] * labels).sum() / (y[:, 0].sum() + labels.sum()),
}


@pytest.mark.parametrize("loss", COUPLED.values(), ids=COUPLED)
def test_a_summand_that_reaches_several_samples_keeps_the_batch_whole(loss):
    data, model = points(), nn.Linear(4, 3)
    assert proven(model, lambda batch: loss(model(batch[0]), batch[1]), data) == JOINT


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_gradients_show_class_weights_where_all_samples_have_one_loss(dtype):
    data, model = points(dtype), nn.Linear(4, 3, bias=False, dtype=dtype)
    nn.init.zeros_(model.weight)
    found = proven(model, lambda batch: cross_entropy(model(batch[0]).float(), batch[1], WEIGHTS), data)
    assert found == Cutting(Loss.TOKEN_MEAN, has_class_weights=1)


class FusedSum(torch.autograd.Function):
    @staticmethod
    def forward(context, y):
        context.save_for_backward(y)
        return y.square().sum()

    @staticmethod
    def backward(context, factor):
        return 2 * factor * context.saved_tensors[0]


def attends(model, x):
    y = model(x)[:, None, :, None]
    return scaled_dot_product_attention(y, y, y, dropout_p=0.5).square().mean()


MODELS = {  # the layer in the middle, the loss from the model and its inputs, and the rule
    "dropout": (nn.Dropout(0.5), lambda model, x: model(x).square().mean(), Loss.MEAN),
    "dropout in attention": (nn.Tanh(), attends, Loss.MEAN),
    "BatchNorm": (nn.BatchNorm1d(8), lambda model, x: model.train()(x).square().mean(), Loss.MEAN),
    "noise": (
        nn.Tanh(),
        lambda model, x: model(x + torch.randn_like(x) * torch.rand(len(x), 1)).exp().mean(),
        Loss.MEAN,
    ),
    "a fused sum": (nn.Tanh(), lambda model, x: FusedSum.apply(model(x)), Loss.SUM),
    "a sum over the setting": (nn.Tanh(), lambda model, x: model(x).square().sum() / 6, Loss.SUM),
    "mixup": (nn.Tanh(), lambda model, x: model(x + x[torch.randperm(len(x))]).square().mean(), Loss.JOINT),
    "negatives": (
        nn.Tanh(),
        lambda model, x: (y := model(x)).mul(y[torch.randint(len(x), (len(x),))]).mean(),
        Loss.JOINT,
    ),
    "the strongest inputs": (nn.Tanh(), lambda model, x: model(x * (x.mean(0) > 0)).square().mean(), Loss.JOINT),
    "no number": (nn.Tanh(), lambda model, x: model(x).mean() * torch.nan, Loss.JOINT),
}


@pytest.mark.parametrize("is_free", [True, False])
@pytest.mark.parametrize(("layer", "loss", "expected"), MODELS.values(), ids=MODELS)
def test_a_proof_sees_through_noise_and_into_the_model(layer, loss, expected, is_free):
    data, model = points(), nn.Sequential(nn.Linear(4, 8), layer, nn.Linear(8, 3))
    assert proven(model, lambda batch: loss(model, batch[0]), data, is_free=is_free) == Cutting(expected)
    assert layer.training


@pytest.mark.parametrize("noise", [0, 0.1])
@pytest.mark.parametrize("is_masked", [True, False])
def test_padding_keeps_the_batch_whole_unless_it_is_masked(is_masked, noise):
    torch.manual_seed(0)
    data, model = [torch.randn(2 + each % 9, 4) for each in range(48)], nn.GRU(4, 3, batch_first=True)

    def collate(rows):
        padded = pad_sequence([each + noise * torch.randn_like(each) for each in rows], batch_first=True)
        return padded, torch.tensor([len(each) - 1 if is_masked else -1 for each in rows])

    def loss_of(batch):
        return model(batch[0])[0][range(len(batch[1])), batch[1]].square().mean()

    assert proven(model, loss_of, data, collate) == Cutting(Loss.MEAN if is_masked else Loss.JOINT)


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
    data, model = points(), nn.Linear(4, 3)
    found = proven(model, lambda batch: loss(model(batch[0]), batch[1], model.weight), data, size=16)
    assert found == Cutting(Loss.MEAN if is_cuttable else Loss.JOINT)
