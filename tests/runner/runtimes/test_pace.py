"""With algorithm.base.by_speed, slower workers take fewer local steps."""

from __future__ import annotations

import json

import pytest
import torch
from harness import SMALL, configure, simulated
from hypothesis import given, settings
from hypothesis import strategies as st
from virtual import CPU, play, timing

from distsgd.algorithms.pace import Pace
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.run import simulate

LOCAL = ("algorithm=local_sgd", "algorithm.period=8")
BY_SPEED = "algorithm.base.by_speed=true"
SLOW = "cluster.compute.slow={1: 2.0, 2: 4.0}"


def test_nobody_waits_for_a_slow_worker_after_the_first_block():
    even, paced = (play(timing(80, 3, *LOCAL, SLOW, *more)) for more in ((), (BY_SPEED,)))
    fast = play(timing(80, 3, *LOCAL))
    assert even.end_s > 3.9 * fast.end_s
    first_s = 3 * 8  # the others wait this long for the slowest worker in the first block
    assert paced.end_s == pytest.approx(fast.end_s + first_s, rel=1e-3)
    taken = [len([asked for asked in paced.asked if asked[1] == rank]) for rank in range(3)]
    assert taken == [80, 8 + 72 // 2, 8 + 72 // 4]
    assert [worker.step for worker in paced.workers] == [80] * 3


def test_pacing_changes_nothing_if_workers_are_equally_fast():
    typed = (*SMALL, "launcher=simulated", "launcher.threads=1", "cluster=laptop", "nodes=3", *LOCAL, "epochs=1")
    even, paced = (simulated(Simulation(configure(*typed, *more), CPU), 30) for more in ((), (BY_SPEED,)))
    assert torch.equal(even, paced)


@settings(derandomize=True)
@given(share=st.floats(0.01, 1), steps=st.integers(1, 200))
def test_a_share_is_spread_evenly(share, steps):
    pace = Pace(share)
    taken = 0
    for step in range(1, steps + 1):
        taken += pace.takes_next()
        assert abs(taken - share * step) <= 0.5 + 1e-9


@settings(derandomize=True)
@given(share=st.floats(0.01, 1), steps=st.integers(2, 200))
def test_steps_that_must_be_taken_replace_others(share, steps):
    free, bound = Pace(share), Pace(share)
    taken = [bound.takes_next(step and steps - 1 - step) for step in range(steps)]
    assert (taken[0], taken[-1]) == (True, True)
    assert sum(taken) == max(2, sum(free.takes_next() for _ in range(steps)))


@pytest.mark.parametrize("overlap", [0, 4])
def test_streaming_diloco_goes_at_the_speed_of_its_fastest_worker(overlap):
    method = ("algorithm=streaming_diloco", "algorithm.period=16", f"algorithm.overlap={overlap}")
    slow_link = "cluster.inter.latency_s=0.2"  # a wait for the speeds would show
    fast, paced = (play(timing(160, 3, *method, slow_link, *more)) for more in ((), (SLOW, BY_SPEED)))
    assert [sum(asked[1] == rank and asked[2] >= 32 for asked in paced.asked) for rank in range(3)] == [128, 64, 32]
    if overlap:
        assert paced.times[0][150] - paced.times[0][70] == pytest.approx(fast.times[0][150] - fast.times[0][70])


@pytest.mark.parametrize("method", ["diloco", "streaming_diloco"])
def test_an_absent_worker_does_not_seem_fast(method):
    away = ("failures.collective=continue", "failures.plan=[{worker: 1, dies_at_s: 45, returns_at_s: 62}]")
    played = play(timing(120, 3, f"algorithm={method}", SLOW, BY_SPEED, *away))
    assert played.workers[0].missed.steps > 0
    assert sum(asked[1] == 0 for asked in played.asked) == 120
    assert [sum(asked[1] == rank and asked[2] >= 104 for asked in played.asked) for rank in (1, 2)] == [8, 4]


@pytest.mark.parametrize("steps", [24, 25, 26, 29])
def test_streaming_diloco_may_end_while_speeds_are_under_way(steps):
    typed = (*SMALL, "launcher=simulated", "cluster=laptop", "nodes=3", SLOW, BY_SPEED, f"steps={steps}")
    iterates = simulated(Simulation(configure(*typed, "algorithm=streaming_diloco", "algorithm.overlap=5"), CPU))
    assert len(iterates[:, -1].unique(dim=0)) == 1


def test_paced_training_is_not_reused_on_another_cluster(tmp_path):
    """Timing decides which steps a worker takes, so another cluster's numbers do not apply."""
    typed = (
        *SMALL,
        "launcher=simulated",
        "launcher.threads=1",
        "cluster=laptop",
        "nodes=3",
        *LOCAL,
        BY_SPEED,
        "epochs=1",
    )
    found = []
    for name, more in {"alike": (), "slow": (SLOW,)}.items():
        (tmp_path / name).mkdir()
        config = configure(*typed, *more, results_dir=tmp_path)
        (tmp_path / name / "environment.json").write_text('{"dirty": false, "command": ""}')
        simulate(config, tmp_path / name, CPU)
        found.append(json.loads((tmp_path / name / "summary.json").read_text())["loss_mean_model"])
        assert "learnt_in" not in json.loads((tmp_path / name / "environment.json").read_text())
    assert found[0] != found[1]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("steps", [20, 24, 25])
def test_without_pacing_stragglers_do_not_change_the_last_means(steps):
    typed = (*SMALL, "launcher=simulated", "cluster=laptop", "nodes=3", "algorithm=streaming_diloco", f"steps={steps}")
    even, slow = (simulated(Simulation(configure(*typed, "algorithm.overlap=5", *more), CPU)) for more in ((), (SLOW,)))
    assert torch.equal(even, slow)
