"""sparseloco in a user's loop: where its gradients are taken, what saving sends, and what it says of short runs."""

import logging
import warnings
from dataclasses import dataclass
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from loops import network, of_all, on_ranks, stored, train, vector, wrapped

from distsgd.algorithms.blocks import Blocks
from distsgd.algorithms.sparseloco import RELEASED
from distsgd.own_loop.diagnosis import short_runs
from distsgd.own_loop.ranks.watch import log


@on_ranks(2)
def test_workers_look_ahead_before_their_next_gradient_and_still_share_a_model_for_free(tmp_path):
    model, optimizer = wrapped("sparseloco")
    own = train(model, optimizer, 8)
    unsent = optimizer._participant._stepper.worker.unsent(own)
    with mock.patch.object(optimizer._participant._stepper.worker.peers, "mean", side_effect=AssertionError):
        optimizer.save(tmp_path)
        with optimizer.averaged():
            shared = vector(model)
    assert unsent.any()
    assert len(of_all(shared).unique(dim=0)) == 1
    assert torch.equal(own, torch.sub(shared, unsent, alpha=0.6))
    assert torch.equal(own, vector(model))
    assert torch.equal(shared, torch.cat([each.flatten() for each in torch.load(tmp_path / "model.pt").values()]))


@pytest.mark.parametrize("saved_at", [8, 9])
@on_ranks(2)
def test_it_resumes_bit_for_bit_and_ends_alike(saved_at):
    model, optimizer = wrapped("sparseloco")
    train(model, optimizer, saved_at)
    other, resumed = wrapped("sparseloco", network(seed=1))
    resumed.load_state_dict(stored(optimizer.state_dict()))
    for each, its_optimizer in ((model, optimizer), (other, resumed)):
        train(each, its_optimizer, range(saved_at, 12))
        its_optimizer.finish()
    assert len(torch.cat([of_all(vector(model)), of_all(vector(other))]).unique(dim=0)) == 1


@pytest.mark.parametrize(
    ("steps", "settings", "rounds"),
    [(10, {}, 32), (10, {"flush": False}, 3), (10, {"compression": "int8"}, 3), (70, {"period": 2}, 35)],
)
@on_ranks(2)
def test_only_a_short_run_adds_rounds_at_its_end(steps, settings, rounds):
    model, optimizer = wrapped("sparseloco", **settings)
    train(model, optimizer, steps)
    optimizer.finish()
    assert optimizer._participant._stepper.worker.means == rounds


@on_ranks(2)
def test_each_loaded_state_brings_its_rule():
    states = []
    for settings in (RELEASED, {}):
        train(*(pair := wrapped("sparseloco", **settings)), 3)
        states.append((stored(pair[1].state_dict()), repr(pair[1])))
    _, optimizer = wrapped("sparseloco")
    for state, described in states:
        with warnings.catch_warnings(action="ignore"):
            optimizer.load_state_dict(state)
        assert repr(optimizer) == described


@on_ranks(2)
def test_the_first_rank_is_told_that_its_own_weights_are_not_the_shared_model():
    model, optimizer = wrapped("sparseloco")
    train(model, optimizer, 4)
    with mock.patch.object(log, "warning") as warning:
        model.state_dict()
    assert warning.call_count == (dist.get_rank() == 0)


@pytest.mark.parametrize(
    ("method", "steps", "remedy"),
    [
        ("sparseloco", 60, {"compression": {"name": "sparse_2bit", "one_in": 8}}),
        ("diloco", 500, {"outer_momentum": 0.5}),
    ],
)
@on_ranks(2)
def test_a_method_that_needs_a_longer_run_says_what_to_pass_instead(method, steps, remedy):
    def said(total, **settings):
        with mock.patch.object(short_runs, "log", mock.Mock(logging.Logger)) as heard:
            next(wrapped(method, **settings)[1].steps(total))
        return [call.args[0] % call.args[1:] for call in heard.warning.call_args_list]

    advised = [eval(f"dict({line.partition('Pass ')[2]})") for line in said(steps)]
    assert advised == [remedy] * (dist.get_rank() == 0)
    assert said(steps, **remedy) == said(100 * steps) == []


@dataclass
class WithTheSameFields(Blocks):
    outer_lr: float = 1.0
    lookahead: float = 0.3


@on_ranks(2)
def test_the_state_of_a_users_method_is_not_taken_for_an_earlier_sparseloco():
    model, optimizer = wrapped(WithTheSameFields())
    train(model, optimizer, 8)
    resumed, again = wrapped(WithTheSameFields())
    with warnings.catch_warnings(action="error"):
        again.load_state_dict(stored(optimizer.state_dict()))
    assert torch.equal(train(resumed, again, range(8, 16)), train(model, optimizer, range(8, 16)))
