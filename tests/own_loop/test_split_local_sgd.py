"""`split_local_sgd` follows its formula with any quotas, and leaves a lone worker's training as it is."""

import itertools
import math

import pytest
import torch
import torch.distributed as dist
from loops import network, of_all, on_ranks, sgd, stored, vector, wrapped
from torch import nn

from distsgd.algorithms.round_work import Totals
from distsgd.algorithms.split_local_sgd import SplitLocalSGD
from distsgd.core.elastic import timing
from distsgd.core.survival import may_grow, reuses_memory
from distsgd.errors import ConfigError

PERIOD = 4
QUOTAS = {  # of two workers, in steps that repeat
    "equal": [(None, None)],
    "varying": [(0.75, 0.25), (0.5, 0.5), (1, 0)],
    "whole steps": [(1, 0), (1, 0), (0, 1)],
    "idle rounds": [(1, 0)] * PERIOD + [(0.5, 0.5)] * PERIOD + [(0, 0)] * PERIOD,
}


def descend(model, optimizer, step, rank):
    x = torch.randn(8, 6, generator=torch.Generator().manual_seed(100 * step + rank)).to(model[0].weight)
    (model(x) - x[:, :1].sin()).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()


def train(model, optimizer, steps, quotas):
    for step in steps:
        quota = quotas[step % len(quotas)][optimizer.rank]
        optimizer._participant._stepper.worker.quota = quota
        if quota == 0:
            optimizer.skip()
        else:
            descend(model, optimizer, step, optimizer.rank)


def by_formula(steps, quotas, overlap):
    model = network().double()
    optimizer = sgd(model)
    theta = vector(model)
    m = 0
    own = []
    pending = []

    def merge():
        if pending:
            nn.utils.vector_to_parameters(vector(model) + pending.pop(), model.parameters())

    for k in range(1, steps + 1):
        if (quota := quotas[(k - 1) % len(quotas)][dist.get_rank()]) != 0:
            descend(model, optimizer, k - 1, dist.get_rank())
            own.append(quota or 0.5)
        if k % PERIOD == 0 or k == steps:
            merge()
            f, busy = of_all(theta.new_tensor([sum(own) / max(1, len(own)), len(own)])).T
            weights = f.sqrt() @ busy / busy.max() if busy.any() else 1
            delta = f.sqrt() @ of_all(vector(model) - theta) / weights
            a = max(0.7, 1 / weights)
            r = PERIOD / (PERIOD + 32)
            m += (weights - a) * delta
            theta = theta + a * delta + r * m * (m * delta >= 0)
            m *= 1 - r
            own.clear()
            pending.append(theta - vector(model))
        if k % PERIOD == overlap:
            merge()
    return theta


@pytest.mark.slow
@on_ranks(2)
def test_it_follows_its_formula():
    for name, overlap, steps in itertools.product(QUOTAS, (0, 2), (16, 17)):
        model, optimizer = wrapped("split_local_sgd", network().double(), period=PERIOD, overlap=overlap)
        train(model, optimizer, range(steps), QUOTAS[name])
        optimizer.finish()
        assert (vector(model) - by_formula(steps, QUOTAS[name], overlap)).abs().max() < 1e-12, (name, overlap, steps)


@pytest.mark.slow
@on_ranks(2)
def test_a_resumed_training_ends_with_the_same_bits_on_all_workers_before_any_average():
    for overlap, dtype, steps in itertools.product((0, 2), (torch.float32, torch.bfloat16), (8, 9, 11)):
        settings = {"period": PERIOD, "overlap": overlap, "compression": "int4"}
        first = wrapped("split_local_sgd", network().to(dtype), **settings)
        train(*first, range(5), QUOTAS["varying"])
        states = stored([each.state_dict() for each in first])
        second = wrapped("split_local_sgd", network().to(dtype), **settings)
        for each, state in zip(second, states, strict=True):
            each.load_state_dict(state)
        ends = []
        for model, optimizer in (first, second):
            train(model, optimizer, range(5, steps), QUOTAS["varying"])
            with torch.no_grad():
                optimizer._participant._stepper.finish()
            ends += of_all(optimizer._participant._stepper.worker.state.x.float())
        assert all(torch.equal(each, ends[0]) for each in ends), (overlap, dtype, steps)


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize("overlap", [0, 2])
@pytest.mark.parametrize("compression", ["none", "int4"])
def test_a_worker_whose_peers_are_absent_trains_exactly_as_the_script(
    compression, overlap, dtype, tmp_path, monkeypatch
):
    monkeypatch.setattr(timing, "START_S", 0)
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    plain = network().to(dtype)
    inner = sgd(plain)
    settings = {"period": PERIOD, "overlap": overlap, "compression": compression}
    model, optimizer = wrapped("split_local_sgd", network().to(dtype), elastic=tmp_path, rank=0, workers=3, **settings)
    for step in optimizer.steps(13):
        descend(model, optimizer, step, 0)
        descend(plain, inner, step, 0)
    optimizer.finish()
    assert torch.equal(vector(model), vector(plain))


@pytest.mark.parametrize(
    ("rows", "factor"),  # a row: present, weight, busy steps, mean quota
    [
        pytest.param([(1, 0.5, 8, 0.25)] * 3, 1, id="one of four is missing"),
        pytest.param([(1, 1, 8, 1)] * 3, 1 / math.sqrt(3), id="equal parts"),
        pytest.param([(1, 1, 6, 0.75), (1, 1, 2, 0.25)], 1, id="whole steps"),
        pytest.param([(1, 1, 8, 1), (1, 0, 0, 0)], 1, id="one has no work"),
        pytest.param([(1, 0.5, 8, 0.25)], 2, id="the last one keeps its own change"),
    ],
)
def test_a_round_aims_at_the_sum_of_the_weighted_changes_of_those_present(rows, factor):
    totals = Totals.of(torch.tensor([*rows, *[(0, 0, 0, 0)] * 60], dtype=torch.float64) / len(rows))
    assert totals.gain * totals.scale / len(rows) == pytest.approx(factor)
    assert totals.is_alone == (len(rows) == 1)


def test_machines_can_be_added_and_auto_can_switch_to_it():
    assert may_grow(SplitLocalSGD())
    assert reuses_memory(SplitLocalSGD())


@pytest.mark.parametrize(("key", "value"), [("period", 0), ("overlap", -1), ("overlap", 8)])
def test_wrong_settings_are_refused(key, value):
    with pytest.raises(ConfigError, match=f"algorithm.{key}={value}"):
        SplitLocalSGD(**{key: value})
