"""Parameters that are replaced, converted or 16 bits wide, and the state that no gradient changes."""

import warnings

import pytest
import torch
import torch.distributed as dist
from loops import loss_of, network, of_all, on_ranks, sgd, stored, train, vector, wrapped
from refusals import refused
from torch import nn
from torch.nn.utils import prune
from torch.testing import assert_close

from distsgd.algorithms.compression import pieces
from distsgd.errors import LoopError
from distsgd.own_loop.script import fingerprints
from distsgd.own_loop.script.fingerprints import fingerprint
from distsgd.own_loop.script.flat_model import best_offset

CHANGES = {
    "added or unfrozen": lambda model, group: group.extend(model.append(nn.Linear(1, 1))[-1].parameters()),
    r"0\.weight was replaced": lambda model, _: model.load_state_dict(network().state_dict(), assign=True),
    r"2\.weight was replaced": lambda model, _: model.__setitem__(2, nn.Linear(9, 5)),
    "left the optimizer": lambda _, group: group.pop(),
    r"changed its shape from \(1,\) to \(\)": lambda model, _: setattr(model[4].bias, "data", torch.zeros(())),
}


@on_ranks(2)
def test_other_parameters_are_refused_but_other_names_are_not():
    for message, change in CHANGES.items():
        model, optimizer = wrapped("diloco", make=lambda model: torch.optim.SGD(model.parameters()))
        train(model, optimizer, 2)
        loss_of(model, 2).backward()
        change(model, optimizer.param_groups[0]["params"])
        model[4].bias.grad = None
        with pytest.raises(LoopError, match=message):
            optimizer.step()
    model, optimizer = wrapped("diloco")
    prune.identity(model[4], "bias")
    optimizer.param_groups[0]["params"].reverse()
    assert torch.equal(train(model, optimizer, 9), train(*wrapped("diloco"), 9))


@pytest.mark.parametrize("steps", [0, 3])
@on_ranks(3)
def test_one_rank_converts_its_model_and_back(steps):
    model, optimizer = wrapped("allreduce")
    train(model, optimizer, steps)
    if dist.get_rank() == 0:
        model.double().float()
    assert torch.equal(train(model, optimizer, range(steps, 6)), train(*wrapped("allreduce"), 6))
    with pytest.raises(LoopError, match=r"converted from torch\.float32 on cpu to torch\.float64"):
        model.double()(torch.zeros(1, 6).double()).sum().backward()


@on_ranks(2)
def test_a_view_of_a_parameter_stays_one():
    model = network()
    view = model[0].weight.detach()[:2]
    assert torch.equal(train(*wrapped("diloco", model), 9), train(*wrapped("diloco"), 9))
    assert torch.equal(view, model[0].weight[:2])
    model[2].bias.data = model[0].bias.data[:5]
    with refused("model", mentions="share memory"):
        wrapped("sasgd", model)


def narrow(method, lr, dtype=torch.bfloat16, steps=17, **settings):
    model = network().to(dtype)
    _, optimizer = wrapped(method, model, lambda model: torch.optim.SGD(model.parameters(), lr=lr), **settings)
    for step in range(steps):
        loss_of(lambda x: model(x.to(dtype)), step).backward()
        optimizer.step()
        optimizer.zero_grad()
        if step == 8:
            optimizer.load_state_dict(stored(optimizer.state_dict()))
    optimizer.finish()
    return vector(model).float(), optimizer.stats()["bytes_sent"]


@pytest.mark.slow
@pytest.mark.parametrize("method", ["diloco", "streaming_diloco", "eager_diloco", "slowmo", "sasgd", "hier_avg"])
@on_ranks(3)
def test_16_bit_weights_move_only_as_far_as_the_optimizer_moves_them(method):
    assert torch.equal(narrow(method, lr=0)[0], vector(network().bfloat16()).float())
    (x, sent), (precise, all_bytes) = narrow(method, lr=0.1), narrow(method, lr=0.1, dtype=torch.float32)
    assert (x - precise).norm() < 0.1 * (precise - vector(network())).norm()
    assert sent < 0.7 * all_bytes or method == "hier_avg"  # it has no common start to subtract


@on_ranks(2)
def test_outer_steps_below_the_precision_of_the_weights_add_up():
    model = nn.ParameterList([torch.ones(1, dtype=torch.bfloat16)])
    settings = {"period": 1, "outer_lr": 1 / 8, "outer_momentum": 0.0}
    _, optimizer = wrapped("diloco", model, lambda model: torch.optim.SGD(model.parameters(), lr=2**-7), **settings)
    for _ in range(16):
        (-model[0].sum()).backward()
        optimizer.step()
        optimizer.zero_grad()
    assert model[0].item() == 1 + 2 * 2**-7


@on_ranks(2)
def test_one_wide_parameter_is_named():
    model = network().bfloat16()
    model.scale = nn.Parameter(torch.ones(()))
    with pytest.warns(UserWarning, match=r'scale makes diloco send all .* 2\.0 times .* compression="bfloat16"'):
        wrapped("diloco", model)
    wrapped("diloco", model, compression="bfloat16")
    wrapped("allreduce", model)


def test_most_of_a_vector_is_aligned():
    assert best_offset([64, 64, 3], itemsize=4) == 0
    assert best_offset([8, 1, 64, 1], itemsize=2) == 7


def test_a_fingerprint_of_a_large_tensor_sees_changes_swaps_and_round_numbers(monkeypatch):
    monkeypatch.setattr(pieces, "CPU_PIECE", 4 * fingerprints.ROW)  # two rows at a time
    x = torch.randn(9000, generator=torch.Generator().manual_seed(0)).bfloat16()[1:]
    changed = [x.clone() for _ in range(5)]
    changed[1][7] *= -1
    changed[2][-1] *= 2
    changed[3][[0, 2048]] = x[[2048, 0]]
    changed[4][[0, 2]] = x[[2, 0]]
    assert fingerprint(x) == fingerprint(changed[0])
    assert len({*map(fingerprint, changed)}) == 5
    monkeypatch.setattr(pieces, "CPU_PIECE", 2**21)
    assert len({fingerprint(torch.full([2**20], number)) for number in (0.0, 1.0, -1.0, 2.0)}) == 4


class Learner(nn.Module):
    """Changes its state without gradients."""

    def __init__(self):
        super().__init__()
        self.student, self.teacher = network(), network().requires_grad_(False)
        self.register_buffer("seen", torch.zeros((), dtype=torch.int64))
        self.register_buffer("constant", torch.ones(3) / 3)

    def forward(self, x):
        for slow, fast in zip(self.teacher.parameters(), self.student.parameters(), strict=True):
            slow.lerp_(fast.detach(), 0.5)
        self.seen += 1 + dist.get_rank()
        return self.student(x)


def learner():
    return wrapped("diloco", Learner(), lambda model: sgd(model.student))


@on_ranks(2)
def test_what_differs_is_named_once_and_made_equal():
    model, optimizer = learner()
    with pytest.warns(UserWarning, match="differ in") as said:
        train(model, optimizer, 11)
    assert [str(each.message).split(". ")[0] for each in said] == [
        "the workers' models differ in seen",
        "the workers' models differ in teacher.0.weight, teacher.0.bias, teacher.2.weight and 3 more",
    ]
    own = vector(model.teacher)
    with optimizer.averaged():
        assert torch.equal(vector(model.teacher), of_all(own).mean(0))
        state = stored(optimizer.state_dict())
    resumed, other = learner()
    other.load_state_dict(state)
    assert_close(resumed.state_dict(), model.state_dict(), rtol=0, atol=0)
    optimizer.finish()
    assert torch.equal(*of_all(vector(model)))
    assert model.seen == 11


@on_ranks(2)
def test_copies_of_the_model_are_averaged_on_request():
    (model, optimizer), ema, shadows = (
        wrapped("diloco"),
        network(seed=dist.get_rank()),
        [torch.ones(2) * dist.get_rank()],
    )
    train(model, optimizer, 1)
    own = vector(ema)
    with optimizer.averaged(ema, model):
        assert torch.equal(vector(ema), of_all(own).mean(0))
    assert torch.equal(vector(ema), own)
    with refused("copies", mentions="modules or lists"), optimizer.averaged(7):
        pass
    optimizer.finish(ema, shadows)
    assert torch.equal(vector(ema), of_all(own).mean(0))
    assert shadows[0].tolist() == [0.5, 0.5]


@on_ranks(2)
def test_a_state_that_was_loaded_before_wrapping_is_reported():
    model, optimizer = wrapped("diloco")
    train(model, optimizer, 1)
    (inner := sgd(resumed := network())).load_state_dict(stored(optimizer.state_dict()))
    with warnings.catch_warnings(record=True, action="always") as said:
        train(*wrapped("diloco", resumed, lambda _: inner), 2)
    assert ["create DistributedOptimizer first" in str(each.message) for each in said] == [True] * (
        dist.get_rank() == 0
    )


class WithExtraState(nn.Identity):
    def get_extra_state(self):
        return {"rank": dist.get_rank()}


@on_ranks(2)
def test_what_cannot_be_made_equal_is_named():
    model, optimizer = wrapped("allreduce", network(WithExtraState()))
    train(model, optimizer, 1)
    model.register_buffer("queue", torch.zeros(dist.get_rank()))
    model.new = nn.Parameter(torch.full([1], float(dist.get_rank())))
    if dist.get_rank() == 0:
        model.register_buffer("best", torch.zeros(1))
    with pytest.warns(UserWarning, match="differ in") as said:
        optimizer.finish()
    untrained, unequal = (str(each.message) for each in said)
    assert "in new. Another optimizer" in untrained
    assert all(name in unequal for name in ("queue", "best", "1._extra_state"))
    assert model.new == dist.get_rank()


@on_ranks(2)
def test_drift_is_reported_in_the_tenth_step():
    model, optimizer = wrapped("allreduce", compression="int8")
    train(model, optimizer, 9)
    model[2].bias.data += dist.get_rank()
    with pytest.warns(UserWarning, match=r"drifted apart in 2\.bias,"):
        train(model, optimizer, 1)


@on_ranks(2)
def test_a_state_says_that_it_replaces_loaded_weights():
    model, optimizer = wrapped("allreduce")
    train(model, optimizer, 1)
    state = stored(optimizer.state_dict())
    model.load_state_dict(network(seed=1).state_dict())
    if dist.get_rank() == 0:
        with pytest.warns(UserWarning, match="load them after the state"):
            optimizer.load_state_dict(state)
    else:
        optimizer.load_state_dict(state)
