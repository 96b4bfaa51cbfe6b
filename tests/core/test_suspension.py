"""A suspension counts as training time neither for the suspended process nor for those that wait for it."""

import json
import os
import signal
import subprocess
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import torch
from harness import SMALL, configure, run_processes

from distsgd.core.suspension import BEAT_S, LEAST_S, Suspensions, covered_s
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.problems.problem import Problem
from distsgd.runner.settings.schema import Config
from distsgd.runner.training.train import train

STOP_S = 3


class Clocks:
    """Replaces the system's clocks with one that the test advances."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 100.0
        monkeypatch.setattr(time, "perf_counter", lambda: self.now)
        monkeypatch.setattr(time, "time", lambda: 1e9 + self.now)


class Store(dict):
    """Stands in for torch's store within one process."""

    def add(self, key: str, amount: int) -> int:
        self[key] = self.get(key, 0) + amount
        return self[key]

    def set(self, key: str, value: str) -> None:
        self[key] = value.encode()

    def get(self, key: str, default: Any = None) -> Any:
        return super().get(key, default)


def stop(one: Suspensions, clocks: Clocks, seconds: float) -> None:
    clocks.now += BEAT_S
    one.beat(continued=False)
    clocks.now += seconds
    one.beat(continued=True)


@pytest.fixture
def clocks(monkeypatch: pytest.MonkeyPatch) -> Clocks:
    return Clocks(monkeypatch)


def test_a_stop_is_left_out_and_a_busy_time_is_not(clocks):
    one = Suspensions()
    one.beat(continued=False)
    before = one.awake_s()
    stop(one, clocks, 50)
    assert one.awake_s() == pytest.approx(before + BEAT_S)
    clocks.now += 3 * LEAST_S  # another thread held the GIL
    one.beat(continued=False)
    assert one.awake_s() == pytest.approx(before + BEAT_S + 3 * LEAST_S)
    one.beat(continued=True)  # as a scheduler sends it before it ends a job
    assert one.own_s == pytest.approx(50)


def test_others_leave_a_stop_out_of_their_wait_but_not_the_rest_of_it(clocks):
    store: Any = Store()
    one, other, both = Suspensions(), Suspensions(), Suspensions()
    for each in (one, other, both):
        each.share(store)
        each.beat(continued=False)
    clocks.now += 5
    for each in (one, other, both):
        each.beat(continued=False)
    stop(one, clocks, 20)
    both.beat(continued=True)  # stopped for as long
    clocks.now += 2
    assert other.of_others_s(30) == pytest.approx(20, abs=2 * BEAT_S)
    assert other.of_others_s(7) == pytest.approx(5, abs=2 * BEAT_S)
    assert both.of_others_s(3) == pytest.approx(0, abs=2 * BEAT_S)
    assert one.of_others_s(3) == pytest.approx(0, abs=2 * BEAT_S)


def test_spans_that_overlap_count_once():
    assert covered_s([(0, 4), (1, 2), (3, 6), (9, 12)], 1, 10) == 6
    assert covered_s([], 0, 1) == 0


def stopped_midway(config: Config, folder: str) -> None:
    """Worker 1 is stopped in its gradient, once it is past the warm-up."""
    SIGNALS.watch(signal.SIGUSR2)
    gradient, calls = Problem.gradient, iter(range(1000))

    def interrupted(self: Problem, *arguments: Any) -> Any:
        if next(calls) == 15 and torch.distributed.get_rank() == 1:
            me = os.getpid()
            script = f"kill -STOP {me}; sleep {STOP_S}; kill -CONT {me}"
            subprocess.Popen(["sh", "-c", script], env={"PATH": os.defpath}).wait()  # another test may change PATH
        return gradient(self, *arguments)

    Problem.gradient = interrupted  # type: ignore[method-assign]
    train(config, Path(folder), torch.device("cpu"))


@pytest.mark.slow
@pytest.mark.multiproc
def test_a_stopped_process_of_a_run(tmp_path):
    config = configure("algorithm=sgp", "nodes=2", *SMALL, "dataset.train_samples=320", "epochs=1")
    run_processes(stopped_midway, 2, config, str(tmp_path), fresh=True)
    summary = json.loads((tmp_path / "summary.json").read_text())
    assert summary["suspended_s"] > STOP_S - LEAST_S
    for rank in (0, 1):
        rows = [json.loads(line) for line in (tmp_path / f"rank-{rank:05d}.jsonl").read_text().splitlines()]
        times = [row["time_s"] for row in rows]
        assert times == sorted(times)
        assert all(row[part] >= 0 for row in rows for part in ("wait_s", "data_s"))
        longest = max(b - a for a, b in pairwise(times))
        assert longest < summary["suspended_s"]
