"""LocalOptimizer takes torch's steps, as a function of (x, g)."""

import inspect
import runpy

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from refusals import refused

from distsgd.core import torch_shortcuts
from distsgd.runner.problems import optimizer
from distsgd.runner.problems.optimizer import LocalOptimizer, clipped
from distsgd.runner.schedules import Span

SPAN = Span(epochs=2, iterations_per_epoch=10, reference_factor=0.5)
STEPS = {"_target_": "runner.schedules.Steps", "warmup_epochs": 0.5, "milestones": [1], "gamma": 0.1}
CONSTANT = {"_target_": "runner.schedules.Constant"}
NODES = {
    "sgd": {"_target_": "torch.optim.SGD", "lr": 0.3, "weight_decay": 0.01},
    "heavy ball": {"_target_": "torch.optim.SGD", "lr": 0.3, "momentum": 0.9, "weight_decay": 0.01},
    "dampened": {"_target_": "torch.optim.SGD", "lr": 0.3, "momentum": 0.9, "dampening": 0.5},
    "nesterov": {"_target_": "torch.optim.SGD", "lr": 0.3, "momentum": 0.9, "nesterov": True, "weight_decay": 0.01},
    "adam": {"_target_": "torch.optim.Adam", "lr": 0.01, "betas": [0.9, 0.98], "weight_decay": 0.01},
    "adamw": {"_target_": "torch.optim.AdamW", "lr": 0.01, "weight_decay": 0.1, "amsgrad": True},
    "rmsprop": {"_target_": "torch.optim.RMSprop", "lr": 0.01, "momentum": 0.9},
}
each_optimizer = pytest.mark.parametrize("node", NODES.values(), ids=NODES.keys())


def gradients(steps: int = 20, d: int = 101) -> torch.Tensor:
    return torch.randn(steps, d, dtype=torch.float64, generator=torch.Generator().manual_seed(1))


def descended(node, x, gs, schedule=STEPS):
    """The iterates of a LocalOptimizer."""
    local = LocalOptimizer({**node, "reference_lr": 0.1}, schedule, x, SPAN)
    iterates = []
    for g in gs:
        x = local.descend(x, g)
        iterates.append(x)
    return torch.stack(iterates)


@each_optimizer
def test_descends_as_torch_does(node):
    """The reference is torch stepping in place, with the schedule written out by hand."""
    gs = gradients()
    x = torch.ones_like(gs[0])
    parameter = torch.nn.Parameter(x.clone())
    kind = getattr(torch.optim, node["_target_"].rpartition(".")[2])
    theirs = kind([parameter], **{k: v for k, v in node.items() if k != "_target_"})
    expected = []
    for step, g in enumerate(gs):
        factor = 0.5 + 0.5 * step / 5 if step < 5 else (1.0 if step < 10 else 0.1)
        theirs.param_groups[0]["lr"] = node["lr"] * factor
        parameter.grad = g.clone()
        theirs.step()
        expected.append(parameter.detach().clone())
    torch.testing.assert_close(descended(node, x, gs), torch.stack(expected), rtol=1e-12, atol=1e-12)


@each_optimizer
def test_changes_neither_x_nor_g(node):
    local = LocalOptimizer(node, CONSTANT, torch.zeros(7), SPAN)
    x = torch.arange(7.0)
    for _ in range(3):
        g = torch.linspace(-1, 1, 7)
        before = [(t._version, t.clone()) for t in (x, g)]
        new = local.descend(x, g)
        for tensor, (version, value) in zip((x, g), before, strict=True):
            assert tensor._version == version
            assert torch.equal(tensor, value)
        assert new.data_ptr() not in (x.data_ptr(), g.data_ptr())
        assert not new.requires_grad
        x = new


def test_earlier_iterates_stay_as_they_were():
    gs = gradients()
    x = torch.zeros_like(gs[0])
    local = LocalOptimizer(NODES["nesterov"], CONSTANT, x, SPAN)
    kept = []
    for g in gs:
        x = local.descend(x, g)
        kept.append((x, x.clone()))
    assert all(torch.equal(iterate, copy) for iterate, copy in kept)


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
@pytest.mark.parametrize("name", ["nesterov", "adam", "adamw"])
def test_the_fused_step_is_the_plain_one_within_rounding(name, dtype):
    gs = gradients().to(dtype)
    x = torch.ones_like(gs[0])
    fused, plain = (descended({**NODES[name], **fused}, x, gs) for fused in ({}, {"fused": False}))
    tolerance = 50 * torch.finfo(dtype).eps
    torch.testing.assert_close(fused, plain, rtol=tolerance, atol=tolerance)


def test_the_fused_step_is_the_default_where_there_is_one():
    def fused(node):
        return LocalOptimizer(node, CONSTANT, torch.zeros(1), SPAN).optimizer.defaults.get("fused")

    assert fused(NODES["sgd"])
    assert not fused({**NODES["sgd"], "fused": False})
    assert not fused({**NODES["sgd"], "foreach": True})  # they exclude each other
    assert fused(NODES["rmsprop"]) is None


class AddsInPlace(torch.optim.SGD):
    """A user's optimizer that adds the weight decay to the gradient in place, as older optimizers do."""

    @torch.no_grad()
    def step(self, closure=None):
        [group] = self.param_groups
        for parameter in group["params"]:
            parameter.grad.add_(parameter, alpha=group["weight_decay"])
            parameter.sub_(parameter.grad, alpha=group["lr"])


def test_an_optimiser_of_ones_own_may_change_its_gradient():
    node = {"_target_": f"{__name__}.AddsInPlace", "lr": 0.1, "weight_decay": 0.5}
    x, g = torch.ones(3), torch.ones(3)
    assert torch.equal(LocalOptimizer(node, CONSTANT, x, SPAN).descend(x, g), torch.full((3,), 1 - 0.1 * 1.5))
    assert torch.equal(g, torch.ones(3))


class Lion(torch.optim.Optimizer):
    """A user's optimizer with decoupled decay: x <- (1 - lr lambda) x - lr sign(m)."""

    def __init__(self, params, lr=0.01, momentum=0.9, weight_decay=0.0):
        super().__init__(params, {"lr": lr, "momentum": momentum, "weight_decay": weight_decay})

    @torch.no_grad()
    def step(self):
        [group] = self.param_groups
        [x] = group["params"]
        m = self.state[x].setdefault("m", torch.zeros_like(x))
        m.mul_(group["momentum"]).add_(x.grad, alpha=1 - group["momentum"])
        x.mul_(1 - group["lr"] * group["weight_decay"]).sub_(group["lr"] * m.sign())


COUPLED = {
    **{name: NODES[name] for name in ("sgd", "heavy ball", "nesterov", "adam")},
    "adagrad": {"_target_": "torch.optim.Adagrad", "lr": 0.1, "weight_decay": 0.01},
    "rmsprop": {"_target_": "torch.optim.RMSprop", "lr": 0.01, "momentum": 0.9, "weight_decay": 0.01},
}
DECOUPLED = {"adamw": NODES["adamw"], "lion": {"_target_": f"{__name__}.Lion", "weight_decay": 0.1}}


@pytest.mark.parametrize("name", [*COUPLED, *DECOUPLED])
def test_a_prepared_gradient_takes_the_step_of_a_bare_one(name):
    """Weight decay and clipping are each applied exactly once."""
    node = (COUPLED | DECOUPLED)[name] | {"clip_norm": 8.0}
    gs = gradients()
    x = y = torch.ones_like(gs[0])
    bare, prepared = (LocalOptimizer(node, CONSTANT, x, SPAN) for _ in range(2))
    for g in gs:
        ready = prepared.prepared(y, g)
        shorter = g * min(1.0, 8.0 / (float(g.norm()) + 1e-6))
        decay = node["weight_decay"] * y
        torch.testing.assert_close(ready, shorter + decay if name in COUPLED else shorter, rtol=1e-12, atol=1e-12)
        torch.testing.assert_close(prepared.prepared(y, g, plain=True), shorter + decay, rtol=1e-12, atol=1e-12)
        x, y = bare.descend(x, g), prepared.descend(y, ready, prepared=True)
        torch.testing.assert_close(y, x, rtol=1e-12, atol=1e-12)
    assert prepared.state_dict()["optimizer"]["param_groups"] == bare.state_dict()["optimizer"]["param_groups"]


@pytest.mark.parametrize("longest", [0.5, 10.0, 1e9])
def test_clips_as_torch_does(longest):
    for g in gradients():
        parameter = torch.nn.Parameter(torch.zeros_like(g))
        parameter.grad = g.clone()
        torch.nn.utils.clip_grad_norm_(parameter, longest)
        torch.testing.assert_close(clipped(g, longest), parameter.grad, rtol=1e-14, atol=0)


def test_a_gradient_that_is_short_enough_keeps_its_bits():
    """This also holds for a row of a matrix, which is what `problem.batched` returns."""
    gs = gradients().float()
    node = NODES["nesterov"]
    assert torch.equal(descended(node | {"clip_norm": 1e9}, gs[0], gs), descended(node, gs[0], gs))
    for g in gs:
        assert torch.equal(clipped(g, 1.0), clipped(g.clone(), 1.0))


class Clips(torch.optim.SGD):
    def __init__(self, params, lr=0.1, clip_norm=None):
        super().__init__(params, lr)
        self.clip_norm = clip_norm


def test_an_optimiser_that_has_a_clip_norm_itself_gets_it():
    local = LocalOptimizer({"_target_": f"{__name__}.Clips", "clip_norm": 2.0}, CONSTANT, torch.zeros(1), SPAN)
    assert (local.clip_norm, local.optimizer.clip_norm) == (None, 2.0)


def test_lr_is_that_of_the_next_step():
    local = LocalOptimizer(NODES["sgd"], STEPS, torch.zeros(1), SPAN)
    seen = []
    for _ in range(20):
        seen.append(local.lr)
        local.descend(torch.zeros(1), torch.zeros(1))
    assert seen == pytest.approx([0.15, 0.18, 0.21, 0.24, 0.27, *[0.3] * 5, *[0.03] * 10])


@settings(max_examples=30, deadline=None)
@given(st.floats(0.01, 1), st.floats(0, 0.99), st.floats(0, 0.1), st.integers(0, 2**31))
def test_heavy_ball_and_nesterov_are_linear_in_the_gradient(lr, momentum, weight_decay, seed):
    """Why averaging parameters and averaging gradients give the same iterates: see algorithms/allreduce.py."""
    x, y = torch.randn(2, 5, dtype=torch.float64, generator=torch.Generator().manual_seed(seed))
    gs, hs = torch.randn(2, 6, 5, dtype=torch.float64, generator=torch.Generator().manual_seed(seed + 1))
    node = {"_target_": "torch.optim.SGD", "lr": lr, "momentum": momentum, "weight_decay": weight_decay}
    node["nesterov"] = momentum > 0
    mean_of_runs = (descended(node, x, gs) + descended(node, y, hs)) / 2
    run_of_means = descended(node, (x + y) / 2, (gs + hs) / 2)
    torch.testing.assert_close(mean_of_runs, run_of_means, rtol=1e-10, atol=1e-10)


@pytest.mark.parametrize(
    ("settings", "key", "value", "facts"),
    [
        ({"momentun": 0.9}, "optimizer.momentun", ..., ("SGD", "momentum?")),
        ({"nesterov": True}, "optimizer", ..., "Nesterov momentum"),
        ({"nesterov": "yes"}, "optimizer.nesterov", "'yes'", "true or false"),
        ({"momentum": "high"}, "optimizer.momentum", "'high'", "number"),
        ({"weight_decay": -1}, "optimizer", ..., ("weight_decay", -1)),
        *(({"clip_norm": norm}, "optimizer.clip_norm", norm, "positive") for norm in (0, "1", True)),
        ({"foreach": True, "fused": True}, "optimizer", ..., ("fused", "foreach")),
        ({"_target_": "torch.optim.SDG"}, "optimizer._target_", "torch.optim.SDG", "import"),
        ({"_target_": "torch.optim.Adam", "betas": [0.9]}, "optimizer", ..., "index out of range"),
    ],
    ids=lambda value: "-".join(value) if isinstance(value, dict) else "",
)
def test_what_torch_refuses_names_the_optimizer(settings, key, value, facts):
    node = {"_target_": "torch.optim.SGD", "lr": 0.1, **settings}
    with refused(key, value, mentions=facts):
        LocalOptimizer(node, CONSTANT, torch.zeros(1), SPAN)


@pytest.mark.parametrize("name", ["sgd", "dampened", "nesterov"])
def test_sgd_gives_the_same_bits_without_the_private_kernel(name, monkeypatch):
    gs = gradients()
    expected = descended(NODES[name], gs[0], gs)
    monkeypatch.setattr(torch_shortcuts, "SGD_SETTINGS", ())  # as if the kernel's signature had changed
    assert torch.equal(descended(NODES[name], gs[0], gs), expected)


def test_importing_and_using_our_optimizer_leaves_torch_unchanged(monkeypatch):
    methods = [inspect.unwrap(each) for each in vars(torch.optim.Optimizer).values() if inspect.isfunction(each)]
    for method in methods:
        monkeypatch.delitem(vars(method), "__dynamo_disable", raising=False)
    before = [dict(vars(method)) for method in methods]
    for module in (torch_shortcuts, optimizer):
        runpy.run_path(module.__file__)
    local = LocalOptimizer(NODES["adam"], CONSTANT, torch.ones(3), SPAN)
    local.descend(torch.ones(3), torch.ones(3), prepared=True)
    local.load_state_dict(local.state_dict())
    assert [vars(method) for method in methods] == before
