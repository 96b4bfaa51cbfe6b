"""Means that are begun at one moment and awaited at a later one, and means of a part of an iterate."""

from __future__ import annotations

from typing import Any

import pytest
import torch
from harness import SMALL, configure, run_processes, simulated, trajectories
from virtual import play, timing

from distsgd.runner.problems.problem import make_problem
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.events.simulation import Simulation

STEPS = 3


def ahead(config: Config, **settings: Any) -> Config:
    return config | {"algorithm": {"_target_": "ahead.Ahead", **settings}}


@pytest.mark.parametrize("parts", [1, 4])
@pytest.mark.parametrize(("mean_s", "step_s"), [(0.5, 1.0), (1.0, 1.0), (1.5, 1.5)])
def test_computing_hides_the_means_that_are_under_way(mean_s, step_s, parts):
    """The means of all parts together take as long as one mean of x."""
    config = timing(STEPS, 2, f"cost.message_bytes={mean_s * 1e9:.0f}")
    played = play(ahead(config, parts=parts))
    assert played.times == [[pytest.approx(step_s * (step + 1)) for step in range(STEPS)]] * 2
    for worker in played.workers:
        assert worker.breakdown.wait_s == pytest.approx(STEPS * (step_s - 1))
        assert worker.breakdown.bytes_sent == STEPS * mean_s * 1e9


def test_messages_and_means_share_the_links():
    config = timing(STEPS, 2, "cost.message_bytes=700000000")
    assert play(ahead(config)).end_s == pytest.approx(STEPS)
    assert play(ahead(config, messages=True)).end_s == pytest.approx(1.4 * STEPS)


@pytest.mark.parametrize(("part", "mean_s", "message_s"), [(0.25, 1.0, 5.0), (0.5, 3.0, 6.0), (1.0, 7.0, 8.0)])
def test_a_transfer_shares_the_links_with_a_mean_in_flight(part, mean_s, message_s):
    """After 1 s of computing, a transfer of 4 s starts to share the links with the rest of the mean."""
    config = timing(1, 2, "cost.message_bytes=4000000000")
    for sends, times in (("message", [mean_s, message_s]), ("gradient", [message_s, message_s])):
        played = play(config | {"algorithm": {"_target_": "ahead.Beside", "part": part, "sends": sends}})
        assert played.times == [pytest.approx(times)] * 2


STREAMING = ("algorithm=streaming_diloco", "algorithm.period=4", "algorithm.fragments=1")
OVER_SGP = (*STREAMING, "algorithm.base._target_=distsgd.algorithms.sgp.SGP", "cost.message_bytes=1000000000")


@pytest.mark.parametrize(
    "links", [("topology=star",), ("topology=one_peer_exponential",), ("cluster.core_bandwidth=1e9",)]
)
def test_overlapped_transfers_take_no_longer_than_sequential_ones(links):
    """This also holds if all send to one worker, and if the switch is the bottleneck."""
    typed = (*OVER_SGP, "topology=one_peer_exponential", *links)
    waiting, overlapping = (play(timing(16, 8, *typed, f"algorithm.overlap={steps}")).end_s for steps in (0, 3))
    assert 0.8 * waiting < overlapping <= waiting


@pytest.mark.parametrize("pauses", [2.5, 4.2, 5.1, 7.7])
def test_a_pause_delays_a_mean_in_flight_only_by_its_duration(pauses):
    typed = (*STREAMING, "cost.message_bytes=2000000000")
    plan = f"failures.plan=[{{worker: 1, pauses_at_s: {pauses}, resumes_at_s: {pauses + 1}}}]"
    usual = play(timing(16, 4, *typed)).end_s
    assert usual < play(timing(16, 4, *typed, plan)).end_s <= usual + 1 + 1e-9


def test_a_mean_awaited_at_once_takes_as_long_as_a_blocking_one():
    plain = ("algorithm=k_avg", "algorithm.period=1")
    assert play(timing(STEPS, 4, *plain)).end_s == pytest.approx(STEPS * (1 + 2 * 3 / 4 * 0.1))


TASK = (*SMALL, "nodes=2", "epochs=2", "dataset.train_samples=128")
VIRTUAL = ("launcher=simulated", "cluster=laptop", "gpus_per_node=1")


@pytest.mark.multiproc
def test_both_runtimes_give_the_same_bits_and_count_the_same_bytes():
    settings = [{"parts": 1}, {"parts": 3}, {"parts": 2, "messages": True}, {"parts": 2, "half": True}]
    plain, virtual = configure(*TASK), configure(*TASK, *VIRTUAL)
    processes = run_processes(trajectories, 2, [ahead(plain, **each) for each in settings])
    sent = []
    for place, each in enumerate(settings):
        simulation = Simulation(ahead(virtual, **each), torch.device("cpu"))
        iterates = simulated(simulation)
        for rank, worker in enumerate(simulation.cluster.workers):
            assert torch.equal(iterates[rank], processes[rank][place]["iterates"])
            assert worker.breakdown.bytes_sent == processes[rank][place]["bytes_sent"]
        sent.append(worker.breakdown.bytes_sent)
    assert sent[0] == sent[1] == 2 * sent[3]


def test_layer_slices_match_the_models_parameters():
    simulation = Simulation(configure(*TASK, *VIRTUAL), torch.device("cpu"))
    problem = make_problem(simulation.config, simulation.replicas.problem.model, "cpu")
    layers, x = simulation.cluster.workers[0].layers, problem.initial()
    for layer, (name, parameter) in zip(layers, problem.model.named_parameters(), strict=True):
        assert (layer.name, layer.shape) == (name, tuple(parameter.shape))
        assert torch.equal(x[layer.place].view(layer.shape), parameter)
    assert layers[-1].place.stop == problem.dimension
    assert len(Simulation(timing(1, 2), torch.device("cpu")).cluster.workers[0].layers) == 100
