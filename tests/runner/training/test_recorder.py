"""A recorder turns a fake worker's counters into totals."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

from distsgd.core.clock import TimeBreakdown
from distsgd.runner.runs.divergence import has_diverged
from distsgd.runner.settings.schema import Config
from distsgd.runner.training.recording import Journal, Recorder

SETTINGS = Config({"record_every": 1, "batch_size": 16, "nodes": 2, "gpus_per_node": 1, "warmup_iterations": 10})
GOOD = {"top1_mean_model": 0.9, "loss_mean_model": 0.3, "consensus_distance": 0.1, "top1_workers_mean": None}


class Worker(SimpleNamespace):
    """A worker whose clock the test advances."""

    def __init__(self) -> None:
        clock = SimpleNamespace(time_s=0.0, suspended_s=0.0, now=lambda: self.clock.time_s)
        super().__init__(
            rank=0, step=0, loss=torch.tensor(0.5), breakdown=TimeBreakdown(), clock=clock, lr=0.05, is_away=False
        )


@pytest.fixture
def recorder(tmp_path: Path) -> Iterator[Callable[..., Recorder]]:
    """Return a factory of recorders."""
    with ExitStack() as stack:

        def make(worker: Worker | None = None, clock: str = "wall") -> Recorder:
            journal = stack.enter_context(closing(Journal(tmp_path, 0)))
            return Recorder(journal, SETTINGS, worker or Worker(), 100, clock)

        yield make


def take_steps(recording: Recorder, steps: int, seconds: float, start_s: float = 0.0) -> None:
    """Take steps, of which the first takes `start_s` longer."""
    for step in range(steps):
        recording.worker.clock.time_s += seconds + (start_s if step == 0 else 0.0)
        recording.worker.step += 1
        recording.step()


def iteration_s(recording: Recorder) -> float:
    return recording.totals()[1]


@pytest.mark.parametrize("steps", [1, 9, 10])
def test_a_run_within_its_warm_up_does_not_know_what_an_iteration_takes(recorder, steps):
    recording = recorder()
    take_steps(recording, steps, 1.0, start_s=60)
    assert math.isnan(iteration_s(recording))


def test_it_knows_from_the_first_one_after_it(recorder):
    recording = recorder()
    take_steps(recording, 11, 1.0, start_s=60)
    assert iteration_s(recording) == 1


def test_a_virtual_clock_has_no_start(recorder):
    recording = recorder(clock="virtual")
    take_steps(recording, 4, 2.0)
    assert iteration_s(recording) == 2


@pytest.mark.parametrize(("before", "after", "known"), [(4, 8, False), (4, 14, True), (30, 6, True), (30, 25, True)])
def test_each_part_of_a_run_warms_up_anew(recorder, before, after, known):
    first = recorder()
    take_steps(first, before, 1.0, start_s=60)
    going_on = Worker()
    going_on.step, going_on.clock.time_s = first.worker.step, first.worker.clock.time_s
    second = recorder(going_on)
    second.load(json.loads(json.dumps(first.state())))
    take_steps(second, after, 1.0, start_s=40)
    assert iteration_s(second) == 1 if known else math.isnan(iteration_s(second))


def diverged_at(recording: Recorder) -> float:
    return recording.totals()[-1]


def test_a_run_has_diverged_since_its_loss_was_no_number_any_more(recorder):
    recording = recorder()
    for loss, since in ((0.5, math.inf), (math.inf, 2), (0.7, math.inf), (math.nan, 4), (math.inf, 4)):
        recording.worker.loss = torch.tensor(loss)
        take_steps(recording, 1, 1.0)
        assert diverged_at(recording) == since


def test_parameters_that_are_no_numbers_count_too(recorder):
    recording = recorder()
    take_steps(recording, 3, 1.0)
    recording.evaluation(GOOD)
    assert diverged_at(recording) == math.inf
    take_steps(recording, 3, 1.0)
    recording.evaluation({**GOOD, "consensus_distance": None})
    take_steps(recording, 3, 1.0)
    assert diverged_at(recording) == 6


def test_what_was_not_evaluated_has_not_diverged():
    assert not has_diverged({"top1_mean_model": None, "loss_mean_model": None, "consensus_distance": None})
    assert not has_diverged(GOOD)
    assert not has_diverged({"top1_mean_model": 0.9})  # an older row may lack the other scores
    assert not has_diverged({**GOOD, "loss_workers_mean": None})
    assert has_diverged({**GOOD, "top1_workers_mean": 0.1, "loss_workers_mean": None})
    assert has_diverged({**GOOD, "loss_mean_model": None})
