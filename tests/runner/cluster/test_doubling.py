"""Recursive doubling sums correctly, and its formula equals the time of its messages."""

import math
from collections import Counter

import pytest
from harness import configure
from hypothesis import given
from hypothesis import strategies as st
from refusals import refused

from distsgd.runner.cluster.doubling import rounds, vectors_sent
from distsgd.runner.cluster.failures import Failures
from distsgd.runner.cluster.links import Link, Network

FAST, MB = Link(0.0, 1e9), 1e6


def network(nodes, link=FAST, reduction="recursive_doubling", overrides=None, **settings):
    return Network(nodes, 1, 1, link, Link(0.0, 1e11), overrides or {}, reduction=reduction, **settings)


@pytest.mark.slow
@given(st.integers(1, 200))
def test_every_member_ends_with_each_vector_once(n):
    held = [Counter([member]) for member in range(n)]
    for number, messages in enumerate(rounds(n), 1):
        assert len({sender for sender, _ in messages}) == len({receiver for _, receiver in messages}) == len(messages)
        hands_back = n & (n - 1) and number == len(rounds(n))
        before = [*held]
        for sender, receiver in messages:
            held[receiver] = before[sender] if hands_back else before[receiver] + before[sender]
    assert held == [Counter(range(n))] * n


@given(st.integers(2, 40), st.floats(0, 1e-2), st.floats(1e6, 1e11), st.floats(1, 1e9))
def test_the_formula_equals_the_messages_sent_round_by_round(n, latency, bandwidth, nbytes):
    link, now = Link(latency, bandwidth), 0.0
    net = network(n, link)
    for messages in rounds(n):
        now = max([net.arrive(link, b, nbytes, net.leave(link, a, nbytes, now)) for a, b in messages])
    count = math.log2(n) if n & (n - 1) == 0 else math.floor(math.log2(n)) + 2
    assert now == pytest.approx(count * (latency + nbytes / bandwidth))
    assert net.all_reduce_s(range(n), nbytes, 0.0) == pytest.approx(now)


def test_32_members_send_five_vectors_each():
    assert [vectors_sent(n) for n in (1, 2, 3, 32)] == [0, 1, 4 / 3, 5]


@pytest.mark.parametrize(("pair", "slow_rounds"), [((0, 4), 1), ((6, 7), 1), ((1, 2), 0)])
def test_a_slow_link_delays_only_the_round_that_uses_it(pair, slow_rounds):
    net = network(8, overrides={pair: Link(0.0, 1e8)})
    assert net.all_reduce_s(range(8), MB, 0.0) == pytest.approx(0.003 + 0.009 * slow_rounds)


def test_a_round_follows_a_link_that_changes():
    plan = [{"link": [0, 2], "from_s": 0.0015, "bandwidth_factor": 0.5}]  # halfway through the second round
    net = network(4, changes=Failures(plan).link_changes(4))
    assert net.all_reduce_s(range(4), MB, 0.0) == pytest.approx(0.0025)


@pytest.mark.parametrize("overrides", [{}, {(0, 3): Link(0.0, 1e8)}])
def test_each_round_loads_the_core_switch_with_its_own_messages(overrides):
    net = network(6, core_bandwidth=1e8, overrides=overrides)
    assert net.all_reduce_s(range(6), MB, 0.0) == pytest.approx((2 + 4 + 4 + 2) * 0.01)


def test_a_window_limits_each_round():
    net = network(4, Link(0.05, 1e9, window_bytes=MB))
    assert net.all_reduce_s(range(4), MB, 0.0) == pytest.approx(2 * (0.05 + 0.1))


@pytest.mark.parametrize(
    ("reduction", "n", "vectors"),
    [("recursive_doubling", 32, 5), ("recursive_doubling", 6, 3), ("tree", 8, 3), ("ring", 8, 7 / 8), ("ring", 1, 0)],
)
def test_additions_take_their_time(reduction, n, vectors):
    at_once, slowly = (network(n, reduction=reduction, add_bandwidth=rate) for rate in (None, 1e8))
    added_s = slowly.all_reduce_s(range(n), MB, 0.0) - at_once.all_reduce_s(range(n), MB, 0.0)
    assert added_s == pytest.approx(vectors * 0.01)


@pytest.mark.parametrize(
    ("words", "remedy"),
    [("launcher=simulated cluster=cloud_10g", "add_bandwidth=null"), ("launcher=emulated", "launcher=simulated")],
)
def test_additions_that_would_be_ignored_are_refused(words, remedy):
    with refused("cluster.add_bandwidth", 1e9, mentions=remedy):
        configure(*words.split(), "cluster.add_bandwidth=1e9")
