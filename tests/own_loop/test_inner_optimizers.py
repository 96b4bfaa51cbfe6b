"""Inner optimizers that are not local, keep their own weights, or need more than `step()`."""

import pickle
import random

import numpy as np
import odd_optimizers as odd
import pytest
import torch
import torch.distributed as dist
from loops import loss_of, network, on_ranks, sgd, train, vector, wrapped
from refusals import refused
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.nn.parallel import DistributedDataParallel

from distsgd import DistributedOptimizer
from distsgd.errors import LoopError
from distsgd.own_loop.script.probe import Behaviour, behaviour_of


def other_random_states():
    return random.getstate(), pickle.dumps(np.random.get_state())


def of(kind, **settings):
    return lambda model: kind(model.parameters(), **settings)


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        (odd.Plain, {}),
        (odd.RemembersItsStart, {}),
        (odd.OnTheSphere, {}),
        (odd.Masters, {"master_keys": ("master",)}),
        (odd.Noisy, {}),
        (odd.SomeMasters, {"master_keys": ("master",)}),
        (odd.Lookahead, {"undoes_moves": True}),
        (odd.MastersInAList, {"undoes_moves": True}),
        (odd.ScheduleFree, {"undoes_moves": True}),
        (odd.Sharpness, {"calls_closure": True}),
    ],
)
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_twin_shows_how_an_optimizer_behaves_and_changes_nothing(kind, expected, dtype):
    model = network().to(dtype)
    optimizer = kind(model.parameters())
    torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: step)  # a warm-up that starts at 0
    weights, random_state, others = vector(model), torch.get_rng_state(), other_random_states()
    assert behaviour_of(optimizer, [0], torch.device("cpu")) == Behaviour(takes_closure=True, **expected)
    assert torch.equal(vector(model), weights)
    assert torch.equal(torch.get_rng_state(), random_state)
    assert other_random_states() == others
    assert (optimizer.state, optimizer.param_groups[0]["lr"]) == ({}, 0)


@pytest.mark.slow
@on_ranks(2)
def test_an_optimizer_that_communicates_needs_the_same_gradient_on_all_workers():
    zero = of(ZeroRedundancyOptimizer, optimizer_class=torch.optim.SGD, lr=0.05, parameters_as_bucket_view=True)
    with refused("optimizer", "Broadcasting", mentions="communicates"):
        wrapped("diloco", make=of(odd.Broadcasting))
    model, optimizer = wrapped("allreduce_then_diloco", make=zero, after_steps=100)
    with refused("optimizer", "ZeroRedundancyOptimizer", mentions="AdamW for ZeRO"):
        train(model, optimizer, 1)
    with pytest.raises(LoopError, match="consolidate_state_dict"):
        wrapped("allreduce", make=zero)[1].state_dict()
    for settings in ({}, {"compression": "int8"}):
        expected = train(*wrapped("allreduce", make=of(torch.optim.SGD, lr=0.05), **settings), 4)
        assert torch.equal(train(*wrapped("allreduce", make=zero, **settings), 4), expected)


@on_ranks(4)
def test_an_optimizer_may_communicate_inside_its_worker():
    group, _ = dist.new_subgroups(2)
    zero = of(ZeroRedundancyOptimizer, optimizer_class=torch.optim.SGD, lr=0.05, momentum=0.9, process_group=group)
    results = [train(*wrapped("diloco", make=make, worker=group, period=2), 5) for make in (zero, sgd)]
    assert torch.equal(*results)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["local_sgd", "sgp", "streaming_diloco"])
@on_ranks(2)
def test_master_weights_follow_the_method(method):
    (model, optimizer), (other, plain) = wrapped(method, make=of(odd.Masters)), wrapped(method, make=of(odd.Plain))
    assert torch.equal(train(model, optimizer, 11), train(other, plain, 11))
    optimizer.finish()
    assert all(torch.equal(optimizer.state[each]["master"], each) for each in model.parameters())


@on_ranks(2)
def test_other_copies_of_the_weights_are_refused_or_named():
    for kind in (odd.ScheduleFree, odd.MastersInAList):
        with refused("optimizer", kind.__name__, mentions="its own copy"):
            wrapped("local_sgd", make=of(kind))
    with refused("model", mentions="same seed"):
        wrapped("allreduce", network(seed=dist.get_rank()), of(odd.MastersInAList))
    with pytest.warns(UserWarning, match="may rebuild the weights"):
        train(*wrapped("local_sgd", make=lambda model: odd.without_twin(odd.Masters(model.parameters()))), 3)
    train(*wrapped("local_sgd", make=lambda model: odd.without_twin(odd.Plain(model.parameters()))), 3)


@on_ranks(2)
def test_modes_reach_the_optimizer_also_inside_averaged():
    (model, optimizer), reference = wrapped("allreduce", make=of(odd.ScheduleFree)), network()
    ddp, plain = DistributedDataParallel(reference), odd.ScheduleFree(reference.parameters())
    for steps in (range(3), range(3, 6)):
        optimizer.train(), plain.train()
        assert torch.equal(train(model, optimizer, steps), train(ddp, plain, steps))
        with optimizer.averaged():
            optimizer.eval(), plain.eval()
            assert torch.equal(vector(model), vector(reference))
    assert optimizer.is_training is False
    assert not hasattr(wrapped("allreduce")[1], "train")


@on_ranks(2)
def test_closures():
    with refused("optimizer", "Sharpness", mentions="several gradients"):
        wrapped("allreduce", make=of(odd.Sharpness), compression="int8")
    model, optimizer = wrapped("diloco", make=lambda model: odd.without_twin(odd.Sharpness(model.parameters())))
    with pytest.raises(LoopError, match=r"call step\(closure\) instead"):
        optimizer.first_step()
    with pytest.raises(LoopError, match="second gradient"):
        optimizer.step(lambda: loss_of(model, 0).backward())

    class ReadsTheLoss(odd.Plain):
        losses = ()

        def step(self, closure):
            self.losses.append(closure())
            super().step()

    model, calls = network(), []
    first, second = ReadsTheLoss(model[0].parameters()), ReadsTheLoss(model[1:].parameters())
    optimizer = DistributedOptimizer([first, second], model, "sasgd")
    optimizer.losses = losses = []
    assert optimizer.step(lambda: calls.append(loss_of(model, 0).backward()) or 7) == 7
    assert (losses, len(calls)) == ([7, 7], 1)


@on_ranks(2)
def test_the_state_and_the_groups_of_several_optimizers_can_be_changed():
    model, optimizer = wrapped("diloco", make=lambda model: [sgd(model[0]), sgd(model[1:])])
    train(model, optimizer, 1)
    state = dict(optimizer.state)
    optimizer.state.clear()
    assert not any(each.state for each in optimizer.optimizers)
    optimizer.state = state
    optimizer.param_groups = [group | {"lr": 0.5} for group in optimizer.param_groups]
    assert [(len(each.state), each.param_groups[0]["lr"]) for each in optimizer.optimizers] == [(2, 0.5), (4, 0.5)]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["sasgd", "slowmo", "qg_dsgdm", "gradient_tracking"])
@on_ranks(2)
def test_maximizing_equals_minimizing_the_negative(method):
    results = []
    for sign in (1, -1):
        model, optimizer = wrapped(method, make=of(torch.optim.SGD, lr=0.05, weight_decay=0.1, maximize=sign < 0))
        for step in range(13):
            (sign * loss_of(model, step)).backward()
            optimizer.step()
            optimizer.zero_grad()
        results.append(vector(model))
    assert torch.equal(*results)


@pytest.mark.parametrize("method", ["sasgd", "slowmo", "qsr", "qg_dsgdm"])
@on_ranks(2)
def test_methods_that_compute_with_the_learning_rate_need_one(method):
    with refused("lr", mentions=f"{method} computes with the learning rate"):
        train(*wrapped(method, make=of(odd.Plain, lr=None)), 1)
