"""NCCL's and gloo's all-reduce, TCP windows, and the links between AWS regions."""

from dataclasses import replace

import pytest
import torch
from harness import SMALL, configure, simulated_run
from hypothesis import given
from hypothesis import strategies as st
from refusals import refused

from distsgd.runner.cluster import make
from distsgd.runner.cluster.caveats import caveats
from distsgd.runner.cluster.links import Link, Network
from distsgd.runner.cluster.regions import measured_pairs
from distsgd.runner.cluster.rings import GLOO_COPYING, GLOO_SEGMENT, LIBRARIES, NCCL_IN_FLIGHT
from distsgd.runner.simulator.events import repetition
from distsgd.runner.simulator.events.simulation import Simulation

FAST, PLAIN = Link(0, 1e12), Link(0, 1e9)
TIMING = ("launcher=simulated", "problem=none", "cost.message_bytes=1e8", "cost.seconds_per_gradient=1")
FAR = ("gpus_per_node=1", "cluster.inter.latency_s=0.05", "cluster.inter.window_bytes=1e6")  # 1e7 bytes per second


def all_reduce_s(reduction, nodes, gpus=1, inter=PLAIN, intra=FAST, nbytes=1e9, links=None, core=None):
    return Network(nodes, 1, gpus, inter, intra, links or {}, core, reduction).all_reduce_s(range(nodes), nbytes, 0)


def seconds(config, steps):
    simulation = Simulation(config, torch.device("cpu"), steps)
    simulation.run(lambda worker, x: None)
    simulation.close()
    return simulation.cluster.engine.now


@pytest.fixture
def lossless(monkeypatch):
    """Let NCCL use its links fully, so that the expected times are round numbers."""
    monkeypatch.setattr("distsgd.runner.cluster.rings.NCCL_EFFICIENCY", 1.0)
    monkeypatch.setattr("distsgd.runner.cluster.rings.NCCL_IN_FLIGHT", 1e12)


def test_nccl_is_limited_by_its_links_or_by_the_bytes_in_flight():
    assert all_reduce_s("nccl", 2) == pytest.approx(1 / 0.95)
    assert all_reduce_s("nccl", 2, inter=Link(0.05, 1e9), nbytes=30 * NCCL_IN_FLIGHT) == pytest.approx(31 * 0.1)


def test_nccls_ring_passes_through_every_gpu(lossless):
    assert all_reduce_s("nccl", 2, 4) == 1.75
    assert all_reduce_s("ring", 2, 4) == pytest.approx(1.0015)
    by_gpu = Network(2, 4, 1, PLAIN, FAST, {}, reduction="nccl")
    assert by_gpu.mean_s(range(8), 1e9, 0) == 1.75


def test_a_mean_of_nodes_has_one_ring_per_gpu(lossless):
    network = Network(2, 1, 4, PLAIN, FAST, {}, reduction="nccl")
    assert network.mean_s(range(2), 1e9, 0) == 1 + network.gather_s(1e9)


def test_the_slowest_part_limits_the_ring(lossless):
    slow = Link(0, 1e8)
    assert all_reduce_s("nccl", 2, 2, intra=slow) == 15
    assert all_reduce_s("nccl", 4, intra=slow) == 1.5
    assert all_reduce_s("nccl", 4, links={(1, 2): slow}) == 15
    assert all_reduce_s("nccl", 4, core=4e8) == 15
    assert all_reduce_s("nccl", 4, links={(1, 2): replace(slow, until_s=7.5, then=PLAIN)}) == 7.5 + 0.75


def test_nccl_hides_latency_only_behind_large_vectors(lossless):
    delayed = Link(0.01, 1e9)
    assert all_reduce_s("nccl", 32, inter=delayed) == pytest.approx(62 / 32 + 0.02)
    assert all_reduce_s("nccl", 32, inter=delayed, nbytes=4) == pytest.approx(62 * 0.01)


def test_gloo_sends_two_segments_per_round_trip():
    nbytes = 200 * GLOO_SEGMENT
    expected = 100 * 0.02 + nbytes / 2e9 + nbytes / GLOO_COPYING
    assert all_reduce_s("gloo", 2, inter=Link(0.01, 1e9), nbytes=nbytes) == pytest.approx(expected)


@given(st.sampled_from([*LIBRARIES]), st.integers(2, 64), st.integers(1, 8), st.floats(0, 0.2), st.integers(0, 10**10))
def test_no_ring_beats_its_links_and_more_bytes_take_longer(library, nodes, gpus, latency_s, nbytes):
    link = Link(latency_s, 1e9, window_bytes=1e7)
    once, twice = (all_reduce_s(library, nodes, gpus, link, nbytes=size) for size in (nbytes, 2 * nbytes))
    least = max(2 * (nodes - 1) * latency_s, 2 * (1 - 1 / nodes) * nbytes / link.rate())
    assert least * (1 - 1e-12) <= once <= twice


@pytest.mark.parametrize("method", ["allreduce", "sgp"])
def test_a_connection_carries_one_window_per_round_trip(method):
    config = configure(*TIMING, *FAR, f"algorithm={method}", "nodes=2", "cost.overlap_backward=false")
    assert seconds(config, 1) == pytest.approx(1 + 10 + (0.05 if method == "sgp" else 0.1))


def test_connections_to_different_neighbours_have_their_own_windows():
    config = configure(*TIMING, *FAR, "algorithm=sgp", "topology=ring", "nodes=4")
    assert seconds(config, 1) == pytest.approx(1 + 0.08 + 0.05 + 10)  # the second message waits 0.08 s for the card


def test_messages_on_one_connection_queue_also_when_steps_are_extrapolated():
    config = configure(*TIMING, *FAR, "algorithm=sgp", "algorithm.overlap=2", "algorithm.merge=exact", "nodes=2")
    assert seconds(config, 20) == pytest.approx(1 + 0.05 + 20 * 10)
    assert repetition.find(config).step_s == pytest.approx(10)


def test_regions_have_their_measured_links():
    network = make.network(configure(*TIMING, "cluster=aws_regions", "cluster.regions=[virginia,oregon]", "nodes=2"))
    link = network.link(0, 1, 0)
    assert (link.latency_s, 8 * link.rate()) == pytest.approx((0.067 / 2, 790e6), rel=1e-3)
    assert len(measured_pairs()) == 90


@pytest.mark.parametrize(
    ("word", "key", "hint"),
    [
        ("cluster.regions=[Tokyo,ohio]", "cluster.regions", "did you mean tokyo"),
        ("cluster.regions=[ohio,ohio]", "cluster.regions", "twice"),
        ("cluster.regions=ohio", "cluster.regions", "list"),
        ("cluster.inter.latency_s=0.5", "cluster.inter.latency_s", "no effect"),
        ("nodes=11", "cluster.regions", "nodes=11"),
        ("cluster.inter.window_bytes=10", "cluster.inter.window_bytes", "1e7"),
    ],
)
def test_wrong_settings(word, key, hint):
    with refused(key, mentions=hint):
        configure(*TIMING, "cluster=aws_regions", word)


def test_the_network_changes_no_number():
    words = (*SMALL, "algorithm=allreduce_then_sgp", "algorithm.after_steps=3", "gpus_per_node=2", "steps=6")
    first, *others = (simulated_run(*words, f"cluster={each}") for each in ("10gbe", "aws_regions", "home_cable"))
    assert all(torch.equal(first, other) for other in others)


@pytest.mark.parametrize(
    ("words", "remedy"),
    [
        ("gpus_per_node=1 cost=resnet50_v100", "cost=resnet50_v100_fp32"),
        ("gpus_per_node=4", "cluster.reduction=nccl"),
        ("gpus_per_node=1 cluster.inter.latency_s=0.02", "cluster=cloud_10g"),
    ],
)
def test_an_unrealistic_setting_gets_a_note_whose_remedy_works(words, remedy):
    typed = ("launcher=simulated", "nodes=2", *words.split())
    [note] = caveats(configure(*typed))
    assert remedy in note
    assert not [*caveats(configure(*typed, remedy))]
