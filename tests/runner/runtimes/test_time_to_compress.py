"""With cost.compress_on, the virtual clock charges the time to encode and decode."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
import torch
from harness import configure
from refusals import refused
from virtual import Played, play, timing

from distsgd.algorithms.compression.encoding import MESSAGE_PIECES, Nothing
from distsgd.algorithms.compression.quantization import Quantized
from distsgd.algorithms.compression.sparsification import OuterTopK, TopK
from distsgd.core.choosing import Choice
from distsgd.core.conf.build import build
from distsgd.core.conf.options import options_of, read_option
from distsgd.runner.cluster.codecs import GPU_PASSES, Speeds, name_of, speeds_of
from distsgd.runner.cluster.cost import Cost
from distsgd.runner.commands.plan import cost_overrides
from distsgd.runner.racing.candidates import Candidate
from distsgd.runner.racing.task import make_task
from distsgd.runner.request.request import Request
from distsgd.runner.settings.identity import identity
from distsgd.runner.simulator.events import repetition
from distsgd.runner.simulator.events.codec_clock import pieces_of

STEPS, BYTES = 4, 4e8
LARGE, ON_CPU = f"cost.message_bytes={BYTES:.0f}", "cost.compress_on=cpu"
LOCAL_SGD = ("algorithm=local_sgd", "algorithm.period=1")
STREAMING = ("algorithm=streaming_diloco", "algorithm.period=4", "algorithm.fragments=1", "compression=int8")
REAL = (
    *("launcher=simulated", "device=cpu", "nodes=2", "gpus_per_node=1", f"steps={STEPS}", "model.hidden=[512]", LARGE),
    *("cost.seconds_per_gradient=1", "cluster.inter.latency_s=0", "cluster.inter.bandwidth=1e9"),
)


def taking(seconds: float) -> tuple[str, str]:
    """Return the settings with which a mean of two workers compresses for so long."""
    return ON_CPU, f"cost.compress_bandwidth={BYTES / seconds}"


def run(*settings: str, steps: int = STEPS, nodes: int = 2) -> Played:
    return play(timing(steps, nodes, LARGE, *settings))


def speeds(played: Played) -> Speeds:
    codec = played.workers[0].codec
    assert codec is not None
    return codec.speeds.times(BYTES)


@pytest.mark.parametrize("method", [("algorithm=allreduce",), LOCAL_SGD])
@pytest.mark.parametrize("codec", ["sign", "top_k", "random_k"])
def test_a_whole_message_is_encoded_and_then_sent(method: tuple[str, ...], codec: str) -> None:
    free, charged = (run(*method, f"compression={codec}", *cost) for cost in ((), taking(0.5)))
    assert charged.end_s == pytest.approx(free.end_s + STEPS * 0.5)
    assert charged.workers[0].breakdown.wait_s == pytest.approx(free.workers[0].breakdown.wait_s)


@pytest.mark.parametrize("codec", ["int8", "int4", "bfloat16"])
@pytest.mark.parametrize("seconds", [0.01, 2.0])
def test_a_mean_in_pieces_takes_the_longer_time_and_one_piece(codec: str, seconds: float) -> None:
    sending_s = run(*LOCAL_SGD, f"compression={codec}").end_s / STEPS - 1
    charged = run(*LOCAL_SGD, f"compression={codec}", *taking(seconds))
    mean_s = max(seconds, sending_s) + min(seconds, sending_s) / MESSAGE_PIECES
    assert charged.end_s == pytest.approx(STEPS * (1 + mean_s))
    assert charged.workers[0].breakdown.wait_s == pytest.approx(STEPS * (mean_s - seconds))
    assert not charged.simulation.cluster.pipelines


def test_nobody_has_the_mean_before_the_slowest_worker_has_encoded_it() -> None:
    fast, slow = run(*LOCAL_SGD, "compression=int8", *taking(2), "cluster.compute.slow={1: 5.0}").times
    assert fast == pytest.approx(slow)
    assert fast[0] > 5 + 2


@pytest.mark.parametrize("nbytes", [1e5, 2e7, 4e8])
@pytest.mark.parametrize("workers", [2, 8, 64])
def test_the_clock_counts_the_pieces_that_processes_send(nbytes: float, workers: int) -> None:
    codec, length = Quantized(), int(nbytes) // 4 // workers
    sent, _ = codec._messages(torch.empty(0), workers, length)
    assert pieces_of(codec, nbytes, workers) == pytest.approx(len(sent), rel=0.05)


@pytest.mark.parametrize("protocol", ["eager", "rendezvous"])
def test_a_mean_in_the_background_hides_the_sending_but_not_the_encoding(protocol: str) -> None:
    for bandwidth in (1e9, 5e7):  # the message takes less than the step that it overlaps, and more
        settings = (*STREAMING, f"cluster.inter.bandwidth={bandwidth}", f"cluster.protocol={protocol}")
        free, charged = (run(*settings, *cost, steps=12) for cost in ((), taking(0.5)))
        once_s = speeds(charged).encode_s + 2 * speeds(charged).decode_s
        free_s, charged_s = (each.times[0][10] - each.times[0][6] for each in (free, charged))
        assert charged_s == pytest.approx(free_s + once_s)
        assert charged.workers[0].breakdown.wait_s == pytest.approx(free.workers[0].breakdown.wait_s)


def test_gossip_encodes_one_difference_and_decodes_its_own_and_those_of_its_neighbours() -> None:
    free, charged = (run("algorithm=choco", "topology=ring", *cost, nodes=4) for cost in ((), taking(0.5)))
    assert charged.end_s == pytest.approx(
        free.end_s + STEPS * (speeds(charged).encode_s + 3 * speeds(charged).decode_s)
    )


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "method",
    [
        ("algorithm=allreduce", "compression=power_sgd"),
        (*LOCAL_SGD, "compression=int8"),
        ("algorithm=choco",),
        (*STREAMING, "algorithm.period=2"),
    ],
)
def test_real_numbers_stay_the_same_and_are_charged_as_a_timing_only_run(method: tuple[str, ...]) -> None:
    free, charged = (play(configure(*REAL, *method, *cost)) for cost in ((), taking(3)))
    assert all(map(torch.equal, free.iterates[0], charged.iterates[0]))
    assert charged.end_s - free.end_s == pytest.approx(run(*method, *taking(3)).end_s - run(*method).end_s, rel=0.01)
    assert charged.end_s > free.end_s + 1


def test_an_absent_worker_leaves_no_mean_behind() -> None:
    failures = "failures.collective=continue", "failures.plan=[{worker: 2, dies_at_s: 1.5, returns_at_s: 5}]"
    played = play(configure(*REAL, *LOCAL_SGD, "compression=int8", *taking(1), *failures, "nodes=3", "steps=6"))
    assert played.times[0][-1] > 6 * (1 + 0.5)
    assert not played.simulation.cluster.pipelines


@pytest.mark.parametrize("method", [(*LOCAL_SGD, "compression=int8"), ("algorithm=choco",), STREAMING])
def test_extrapolation_includes_the_time_to_compress(method: tuple[str, ...]) -> None:
    config = timing(200, 2, LARGE, *method, *taking(0.5))
    pace = repetition.find(config)
    assert pace is not None
    assert pace.at(0, 200)[0] == pytest.approx(play(config).times[0][199])


@pytest.mark.parametrize("device", ["cpu", "gpu"])
def test_every_built_in_compression_has_its_own_speeds(device: str) -> None:
    assert {*GPU_PASSES} == {*options_of("compression", ())} - {"none"}
    for name in GPU_PASSES:
        compression = build(read_option("compression", name, ())[0], "compression")
        assert name_of(compression) == name
        found = speeds_of(Cost(compress_on=device), compression)
        assert found is not None
        assert min(map(found.mean_s, (2, 3, 8, 4096))) > 0
        assert found.mean_s(2) == pytest.approx(found.mean_of_2_s)


def test_a_users_compression_is_charged_as_its_base_class_or_as_int8_and_goes_in_one_piece() -> None:
    @dataclass
    class Mine(Nothing): ...

    cost = Cost(compress_on="cpu")
    assert speeds_of(cost, OuterTopK()) == speeds_of(cost, TopK())
    assert speeds_of(cost, Mine()) == speeds_of(cost, Quantized())
    assert pieces_of(Mine(), BYTES, 2) == 1


def test_a_gpu_with_twice_the_memory_bandwidth_takes_half_the_time() -> None:
    slow, fast = (speeds_of(Cost(compress_on="gpu", gpu_memory_bandwidth=each), TopK()) for each in (2**40, 2**41))
    assert slow is not None
    assert fast == slow.times(0.5)


def test_only_a_run_that_compresses_gets_another_identity() -> None:
    assert identity(timing(STEPS, 2, *LOCAL_SGD)) == identity(timing(STEPS, 2, *LOCAL_SGD, ON_CPU))
    assert identity(timing(STEPS, 2, *STREAMING)) != identity(timing(STEPS, 2, *STREAMING, ON_CPU))


@pytest.mark.parametrize(
    ("settings", "key", "value"),
    [
        ("launcher=simulated cost.compress_on=tpu", "cost.compress_on", "tpu"),
        ("launcher=simulated cost.compress_bandwidth=1000000", "cost.compress_bandwidth", 1000000),
        (f"launcher=simulated {ON_CPU} cost.compress_bandwidth=2", "cost.compress_bandwidth", 2),
        ("launcher=simulated cost.gpu_memory_bandwidth=900", "cost.gpu_memory_bandwidth", 900),
        (f"launcher=emulated cluster=10gbe {ON_CPU}", "cost.compress_on", "cpu"),
        (f"launcher=local {ON_CPU}", "cost.compress_on", ...),
    ],
)
def test_wrong_settings_are_refused(settings: str, key: str, value: object) -> None:
    with refused(key, value):
        configure("compression=int8", "nodes=2", *settings.split())


def test_plans_and_races_charge_it_unless_the_user_decides() -> None:
    assert "cost.compress_on=gpu" in cost_overrides(Request(), "30M", 0.1).words
    on_cpu = Request.of(["model=mlp", "device=cpu", "nodes=2", "gpus_per_node=1"])
    assert ON_CPU in cost_overrides(on_cpu, None, None).words
    assert "cost.compress_on" not in cost_overrides(Request.of(["cost.compress_on=null"]), "30M", 0.1).keys


def test_a_race_charges_power_sgd_for_the_whole_model_although_it_shrinks_its_messages() -> None:
    given = Request.of(["dataset=digits", "nodes=2", "gpus_per_node=1"])
    task = make_task(given, Request.of([LARGE, "cost.seconds_per_gradient=1", *taking(2)]), Request())
    candidate = Candidate(Choice(compression="power_sgd"), "sgd", 0.1)
    cost = configure(*task.line(candidate, 8).request.words).cost
    assert cost["message_bytes"] < BYTES / 2
    assert cost["message_bytes"] / cost["compress_bandwidth"] == pytest.approx(2)
