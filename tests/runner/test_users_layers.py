"""A user's model behaves in a run as it does in plain torch."""

import copy

import pytest
import torch
from harness import configure
from refusals import refused
from saved_scores import VIRTUAL, finished
from torch import nn
from torch.utils.checkpoint import checkpoint

import distsgd
from distsgd.models.layers import Dropout
from distsgd.runner.problems.network import make_network
from distsgd.runner.problems.problem import Problem
from distsgd.runner.problems.randomness import seeded_torch

BATCH = torch.randn(4, 1, 8, 8, generator=torch.Generator().manual_seed(0)), torch.arange(4)


class Recomputing(nn.Module):
    def __init__(self, classes, reentrant=None, layer="torch"):
        super().__init__()
        self.first, self.reentrant = nn.Linear(64, 64), reentrant
        self.block = nn.Sequential(nn.Linear(64, 64), {"torch": nn.Dropout, "ours": Dropout}[layer](0.3))
        self.last = nn.Linear(64, classes)

    def inner(self, x):
        return nn.functional.dropout(self.block(x), 0.2, self.training)

    def forward(self, x):
        x = self.first(x.flatten(1))
        for _ in range(3):
            is_plain = self.reentrant is None or not x.requires_grad
            x = self.inner(x) if is_plain else checkpoint(self.inner, x, use_reentrant=self.reentrant)
        return self.last(x)


class Rotating(nn.Module):
    def __init__(self, classes):
        super().__init__()
        self.layer = nn.Linear(64, classes)
        self.register_buffer("turns", torch.polar(torch.ones(32), torch.arange(32.0)))

    def forward(self, x):
        return self.layer(torch.view_as_real(torch.view_as_complex(x.reshape(-1, 32, 2)) * self.turns).flatten(1))


class HalfFrozen(nn.Module):
    def __init__(self, classes, reaches_in=False):
        super().__init__()
        self.first, self.last, self.reaches_in = nn.Linear(64, 64), nn.Linear(64, classes), reaches_in
        self.base = nn.Linear(64, 64).bfloat16().requires_grad_(False)

    def forward(self, x):
        x = self.first(x.flatten(1))
        return self.last((x @ self.base.weight if self.reaches_in else self.base(x)).tanh())


def network(name, **settings):
    return make_network({"_target_": f"{__name__}.{name}", **settings}, (1, 8, 8), 10, seed=0)


def assert_gradient_of(model, plain):
    problem = Problem(model)
    with seeded_torch(0, "network", 7):
        nn.functional.cross_entropy(plain(BATCH[0]), BATCH[1]).backward()
    wanted = torch.cat([each.grad.flatten() for each in plain.parameters() if each.requires_grad])
    for _ in range(2):  # the first gradient finds out what the model needs
        assert torch.equal(problem.gradient(problem.x0, BATCH, (7,))[1], wanted)


@pytest.mark.parametrize("reentrant", [None, False, True])
def test_checkpointing_does_not_change_the_gradient(reentrant):
    assert_gradient_of(network("Recomputing", reentrant=reentrant), network("Recomputing"))


@pytest.mark.parametrize("reentrant", [False, True])
def test_threads_that_recompute_do_not_disturb_each_other(reentrant, tmp_path):
    line = f"{VIRTUAL} device=cpu model={__name__}:Recomputing algorithm=local_sgd nodes=8 steps=12"
    plain, first = finished(tmp_path, f"{line} launcher.threads=1")
    config, second = finished(tmp_path, f"{line} launcher.threads=4 +model.reentrant={reentrant}")
    torch.testing.assert_close(*(distsgd.Run(each).model().state_dict() for each in (first, second)), atol=0, rtol=0)
    assert ([*plain.corrections], config.corrections) == ([], ["recomputed_dropout"])


def test_our_own_dropout_cannot_be_recomputed():
    with refused("model._target_", mentions="torch.nn.Dropout"):
        configure(f"model={__name__}:Recomputing", "+model.reentrant=false", "+model.layer=ours")


def test_complex_buffers_keep_their_imaginary_part():
    assert_gradient_of(network("Rotating"), network("Rotating"))
    assert configure(f"model={__name__}:Rotating").corrections == ["complex_numbers"]


@pytest.mark.parametrize(("reaches_in", "dtype"), [(False, torch.bfloat16), (True, torch.float32)])
def test_frozen_matrices_stay_in_16_bits_if_they_can_and_give_the_results_of_float32(reaches_in, dtype):
    model, plain = network("HalfFrozen", reaches_in=reaches_in), HalfFrozen(10, reaches_in).float()
    plain.load_state_dict(model.state_dict())
    assert_gradient_of(model := copy.deepcopy(model), plain)
    assert model.base.weight.dtype == dtype


def test_the_backward_pass_keeps_no_copy_of_a_frozen_matrix():
    model, seen = network("HalfFrozen"), []

    class Watching(torch.overrides.TorchFunctionMode):
        def __torch_function__(self, function, types, arguments=(), options=None):
            if function is nn.functional.linear and not arguments[1].requires_grad:
                seen.append(torch.multiprocessing.reductions.StorageWeakRef(arguments[1].untyped_storage()))
            return function(*arguments, **options or {})

    with Watching():
        output = model(BATCH[0])
    assert output.requires_grad
    assert [each.expired() for each in seen] == [True]
