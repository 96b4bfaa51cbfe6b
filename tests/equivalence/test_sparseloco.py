"""SparseLoCo and its compression match their formulas."""

from random import Random

import pytest
import torch
from harness import configure, relative, simulated
from hypothesis import given, settings
from hypothesis import strategies as st
from references import Reference
from refusals import refused
from test_formulas import SETTINGS, STEPS
from test_number_types import drawn, on_both

from distsgd.algorithms.compression.sparse_2bit import CODES, Sparse2Bit
from distsgd.algorithms.compression.sparse_merging import faded
from distsgd.own_loop.method import make_method
from distsgd.runner.runtimes.attendance import Attendance
from distsgd.runner.simulator.events.simulation import Simulation

pytestmark = pytest.mark.usefixtures("one_thread")

ADAMW = (*SETTINGS, "optimizer=adamw", "optimizer.lr=0.01", "algorithm.period=3")


def iterates(*typed):
    return simulated(Simulation(configure(*ADAMW, *typed), torch.device("cpu")), STEPS)


def compressed(rows, one_in=64):
    codec = Sparse2Bit(one_in)
    return codec.decode(codec.encode(rows, Random()), rows, Random())


@settings(derandomize=True, max_examples=40)
@given(st.integers(1, 64), st.integers(1, 9000), st.integers(0, 99))
def test_a_message_has_the_largest_of_each_group_with_one_of_two_magnitudes(one_in, length, seed):
    stream = torch.Generator().manual_seed(seed)
    x = (torch.randperm(length, generator=stream) + 1) * torch.randn(length, generator=stream).sign()
    places = torch.stack([each[x[each].abs().argmax()] for each in torch.arange(length).split(one_in)])
    expected = torch.zeros(length)
    for some in places.split(CODES):
        is_large = x[some].abs() > x[some].abs().mean()
        for level in (some[is_large], some[~is_large]):
            expected[level] = x[level].sign() * x[level].abs().mean().bfloat16()
    assert torch.equal(compressed(x[None], one_in)[0], expected)


def test_zeros_stay_zero_and_the_other_values_arrive_later():
    x = torch.randn(1, 9000, generator=torch.Generator().manual_seed(0))
    x[:, 100:300] = 0
    unsent = x.clone()
    for _ in range(400):
        unsent -= compressed(unsent)
        assert not unsent[:, 100:300].any()
    assert unsent.norm() < 0.01 * x.norm()


def test_a_message_has_the_size_that_plans_assume():
    codec, x = Sparse2Bit(), torch.ones(1, 3 * Sparse2Bit().block)
    assert sum(part.nbytes for part in codec.encode(x, Random())) == codec.share * x.nbytes


@pytest.mark.parametrize(("nodes", "rule", "lookahead"), [(2, "clear", 0.6), (4, "clear", 0.6), (4, "paper", 0)])
@pytest.mark.parametrize("one_in", [64, 4])
def test_it_equals_its_formula(nodes, rule, lookahead, one_in):
    typed = "algorithm=sparseloco", f"nodes={nodes}", f"compression.one_in={one_in}"
    typed += f"algorithm.rule={rule}", f"algorithm.lookahead={lookahead}", f"epochs={nodes // 2}"
    r = Reference(configure(*ADAMW, *typed))

    def round_with(new, old, share):
        blocks, staleness = torch.arange(len(new)).split(CODES * one_in), torch.ones_like(new)
        for block in blocks if rule == "clear" else ():
            rounds = ((new * old)[block].sum(0) / new[block].square().sum(0)).nan_to_num().clamp(min=0)
            staleness[block] = 1 / (1 + (rounds / 3) ** 4)
        changes = (1 - 0.05 * staleness) * old + new
        sent = compressed(changes.T.contiguous(), one_in).T
        senders = (sent != 0).sum(1, keepdim=True)
        mean = sum((sent.float() / senders.clamp(min=1)).split(1, 1)).double()  # rounded as the messages are
        unsent = changes - sent
        for block in blocks if rule == "clear" else ():
            foreign = mean[block] * (sent[block] == 0)
            agreement = ((foreign * unsent[block]).sum(0) / foreign.square().sum(0)).nan_to_num()
            along = ((foreign * unsent[block]).sum(0) / unsent[block].square().sum(0)).nan_to_num()
            is_foreign = (senders[block] > 0) & (sent[block] == 0)
            unsent[block] *= 1 - is_foreign * (staleness[block] * ((nodes - 1) * agreement).clamp(0, 1) ** 2).float()
            unsent[block] *= 1 - (staleness[block] * along.clamp(0, 1)).float()
        return theta - share * mean, unsent

    theta, X, E, expected = r.X, r.X, torch.zeros_like(r.X), []
    for k in range(STEPS):
        X = r.stepped(X, X, k)
        if k % 3 == 2:
            theta, E = round_with(theta - lookahead * E - X, E, 1)
            X = theta - lookahead * E
        expected.append(theta if k % 3 == 2 else X)
    if lookahead and (missing := one_in // 2 - STEPS // 3) > 0:
        for _ in range(missing):
            theta, E = round_with(0 * E, E, lookahead)
        expected.append(theta)
    found = simulated(Simulation(configure(*ADAMW, *typed), torch.device("cpu")))
    assert relative(found, torch.stack(expected).permute(2, 0, 1)) <= 1e-6


def test_what_all_workers_send_alike_counts_once():
    codec, x = Sparse2Bit(8).over_senders(clears=True), drawn()[0]
    mean, _ = on_both(lambda peer: codec.mean(peer, x, peer.everyone, {}))
    assert torch.equal(mean, compressed(x[None], 8)[0])


def test_a_worker_without_changes_neither_dilutes_nor_clears_those_of_another():
    codec, x = Sparse2Bit(8).over_senders(clears=True), drawn()[0]
    memories = {}, {}
    mean, _ = on_both(lambda peer: codec.mean(peer, x * peer.rank, peer.everyone, memories[peer.rank]))
    assert torch.equal(mean, compressed(x[None], 8)[0])
    assert torch.equal(memories[1]["vectors"][0], x - mean)


@pytest.mark.parametrize(("rounds", "kept"), [(-5, 0.95), (0, 0.95), (3, 0.975), (1000, 1)])
def test_unsent_changes_decay_unless_they_are_a_steady_drift(rounds, kept):
    old = drawn()[0][None].double()
    new = old / rounds if rounds else 0 * old
    assert torch.allclose(faded(new, old, 0.95, 3, 128)[0], kept * old + new)


@pytest.mark.parametrize(("nodes", "gain"), [(2, 3), (4, 4)])
def test_the_earlier_rule_equals_its_formula(nodes, gain):
    typed = "algorithm=sparseloco", f"nodes={nodes}", "algorithm.rule=gain", "algorithm.lookahead=0.3"
    typed += ("algorithm.flush=false",)
    r = Reference(configure(*ADAMW, *typed))
    theta, X, E, expected = r.X, r.X, torch.zeros_like(r.X), []
    for k in range(STEPS):
        ahead = 0.3 * E * (k % 3 > 0)
        X = r.stepped(X - ahead, X - ahead, k) + ahead
        if k % 3 == 2:
            E = 0.95 * E + theta - X
            sent = compressed(E.T.contiguous()).T
            E, theta = E - sent, theta - gain * sent.mean(1, keepdim=True)
            X = theta
        expected.append(X - 0.3 * E * (k % 3 < 2))
    assert relative(iterates(*typed), torch.stack(expected).permute(2, 0, 1)) <= 1e-6


def test_without_compression_it_is_local_sgd():
    assert relative(iterates("algorithm=sparseloco", "compression=none"), iterates("algorithm=local_sgd")) <= 1e-12


def test_a_worker_that_is_left_alone_takes_plain_steps(monkeypatch):
    monkeypatch.setattr(Attendance, "_is_gone", lambda self, rank: rank > 0)
    ours, plain = (
        iterates(f"algorithm={name}", "failures.collective=continue") for name in ("sparseloco", "local_sgd")
    )
    assert relative(ours[0], plain[0]) <= 1e-12


def test_a_worker_that_is_left_alone_forgets_what_it_has_not_sent(monkeypatch):
    monkeypatch.setattr(Attendance, "_is_gone", lambda self, rank: rank > 0 and self._member.step > 6)
    run = Simulation(configure(*ADAMW, "algorithm=sparseloco", "failures.collective=continue"), torch.device("cpu"))
    assert run.members[0].unsent(simulated(run, STEPS)[0, -1]) is None


def test_the_error_of_another_compression_is_dropped():
    def mean(memory):
        return on_both(lambda peer: Sparse2Bit().mean(peer, drawn()[peer.rank], peer.everyone, dict(memory)))[0]

    assert torch.equal(mean({"vectors": torch.ones(2, 396), "means": torch.ones(1, 396)}), mean({}))


@pytest.mark.parametrize(("key", "value"), [("one_in", 65), ("one_in", 0), ("decay", 1.5)])
def test_impossible_settings_are_refused(key, value):
    with refused(f"compression.{key}", value):
        Sparse2Bit(**{key: value})


@pytest.mark.parametrize(("method", "workers", "why"), [("allreduce", 2, "gradients"), ("sparseloco", 512, "no bytes")])
def test_the_compression_is_refused_where_it_cannot_help(method, workers, why):
    with refused("compression", "sparse_2bit", mentions=why):
        make_method(method, {}, None, "sparse_2bit", workers, None)
