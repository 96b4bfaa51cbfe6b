"""Absent workers with failures.collective=continue: the timing, and the settings that are refused.

Compute takes 1 s and a vector 0.1 s, as in test_virtual_clock.py.
"""

from __future__ import annotations

import itertools
import json

import pytest
from harness import SMALL, configure
from refusals import refused
from virtual import CPU, play, timing

from distsgd.algorithms.allreduce import AllReduce
from distsgd.algorithms.stepwise import LocalSteps
from distsgd.runner.errors import RunFailedError
from distsgd.runner.simulator.run import simulate

CONTINUE = "failures.collective=continue"
VIRTUAL = (*SMALL, "launcher=simulated")


def test_nobody_waits_for_an_absent_worker():
    slow_one_dies = ("cluster.compute.slow={1: 3.0}", "failures.plan=[{worker: 1, dies_at_s: 9}]")
    times = play(timing(20, 3, "algorithm=allreduce", CONTINUE, *slow_one_dies)).times[0]
    steps = [later - earlier for earlier, later in itertools.pairwise(times)]
    assert steps[0] == pytest.approx(3 + 0.1 * 4 / 3, abs=1e-3)  # a ring of three
    assert steps[-1] == pytest.approx(1 + 0.1, abs=1e-3)  # a ring of two


def test_at_least_one_worker_must_be_present():
    plan = "failures.plan=[{worker: 0, dies_at_s: 3}, {worker: 1, dies_at_s: 4.5, returns_at_s: 7}]"
    with pytest.raises(RunFailedError, match=r"all 2 workers .* [456]\.\d+ s "):
        play(timing(10, 2, "algorithm=allreduce", CONTINUE, plan))


@pytest.mark.parametrize("option", ["slowmo_sgp", "gossip_pga", "gradient_tracking", "choco"])
def test_methods_that_need_each_worker_are_refused(option):
    with refused("failures.collective", "continue", mentions=option):
        configure(*VIRTUAL, f"algorithm={option}", "nodes=4", CONTINUE)


class Chatty(AllReduce):
    """A subclass, which may send other messages than its base class."""


class ChattyBase(LocalSteps):
    """Another subclass that may send other messages."""


class Sure(AllReduce):
    goes_on = True


def test_a_custom_method_can_declare_that_it_tolerates_absences():
    typed = (*VIRTUAL, "algorithm=allreduce", CONTINUE)
    configure(*typed, f"algorithm._target_={__name__}.Sure")
    with refused("failures.collective", "continue", mentions="Chatty"):
        configure(*typed, f"algorithm._target_={__name__}.Chatty")
    with refused("failures.collective", "continue", mentions=("local_sgd", "settings")):
        configure(*VIRTUAL, "algorithm=local_sgd", CONTINUE, f"algorithm.base._target_={__name__}.ChattyBase")


def test_incompatible_settings_are_refused():
    with refused("failures.return_state", "initial", mentions=CONTINUE):
        configure(*VIRTUAL, "algorithm=allreduce", CONTINUE, "failures.return_state=initial")


def test_a_returning_worker_rejoins_after_the_next_synchronization():
    """Blocks have 4 steps of 1 s. Worker 1 is back at 9.5 s and gets the state at the end of the third block."""
    plan = "failures.plan=[{worker: 1, dies_at_s: 2.5, returns_at_s: 9.5}]"
    played = play(timing(20, 3, "algorithm=local_sgd", "algorithm.period=4", CONTINUE, plan))
    trained = [draw for _, rank, draw, _ in played.asked if rank == 1]
    assert trained == [0, 1, 2, *range(12, 20)]


def test_skipped_steps_are_not_counted(tmp_path):
    """Worker 0, whose rows and times are reported, never returns."""
    plan = "failures.plan=[{worker: 0, dies_at_s: 2.5}]"
    config = timing(40, 3, "algorithm=local_sgd", "algorithm.period=40", "record_every=1", CONTINUE, plan)
    simulate(config, tmp_path, CPU)
    summary = json.loads((tmp_path / "summary.json").read_text())
    assert summary["iteration_time_s"] == pytest.approx(1, abs=0.01)
    rows = [json.loads(line) for line in (tmp_path / "rank-00000.jsonl").read_text().splitlines()]
    assert [row["step"] for row in rows if row["worker"] == 0] == [1, 2, 3, 40]  # and where the run ends


def test_a_returning_worker_gets_the_statistics_of_the_others():
    """The mean model is evaluated with these BatchNorm statistics."""
    plan = "failures.plan=[{worker: 1, dies_at_s: 0.001, returns_at_s: 0.02}]"
    size = ("dataset=digits", "model=resnet20", "batch_size=8", "device=cpu", "dataset.train_samples=96", "nodes=2")
    typed = (*size, "epochs=1", "algorithm=allreduce", "algorithm.worker=gpu", "launcher=simulated", "cluster=laptop")
    played = play(configure(*typed, "cluster.compute.seconds=0.005", CONTINUE, plan))
    [kept], [others] = (worker.buffers() for worker in played.workers)
    name = next(name for name in kept if name.endswith("running_mean"))
    apart = (kept[name] - others[name]).norm() / others[name].norm()
    assert not played.workers[1].is_away
    assert apart < 0.5


def test_a_worker_that_reported_present_finishes_the_step():
    """Worker 1 dies while the votes are under way: the others wait for its gradient, and get it."""
    links = ("cluster.inter.latency_s=0.1", "algorithm=allreduce", CONTINUE)
    voted_s = 0.4  # after the beginning of a step, on a ring of 3
    played = play(timing(9, 3, *links, f"failures.plan=[{{worker: 1, dies_at_s: {voted_s / 2}}}]"))
    assert [draw for _, rank, draw, _ in played.asked if rank == 1] == [0]
    assert [len(times) for times in played.times] == [9] * 3


@pytest.mark.parametrize(("typed", "is_kept"), [((CONTINUE,), True), ((), False)])
def test_push_sum_keeps_its_weight_only_if_it_may_skip_the_absent(typed, is_kept):
    """Worker 3 dies while it computes, so it takes a weight of 1 with it."""
    played = play(timing(60, 4, "algorithm=sgp", "failures.plan=[{worker: 3, dies_at_s: 2.5}]", *typed))
    weight = sum(worker.state.w for worker in played.workers[:3])
    assert weight == pytest.approx(3) if is_kept else weight < 0.01
    assert played.workers[0].missed.absences == ([[3, 2, 60]] if is_kept else [])


@pytest.mark.parametrize("compression", ["none", "int4"])
def test_a_mean_in_the_background_still_takes_no_time(compression):
    typed = ("algorithm=streaming_diloco", "algorithm.period=4", f"compression={compression}", CONTINUE)
    played = play(timing(20, 3, *typed, "failures.plan=[{worker: 1, dies_at_s: 2.5, returns_at_s: 9.5}]"))
    steps = [later - earlier for earlier, later in itertools.pairwise(played.times[0][:20])]
    assert steps == pytest.approx([1] * 19, abs=1e-3)
    assert [draw for _, rank, draw, _ in played.asked if rank == 1] == [0, 1, 2, *range(11, 20)]
