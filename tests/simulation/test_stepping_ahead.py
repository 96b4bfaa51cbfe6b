"""`step_ahead` under a split batch, on the virtual clock."""

from collections import defaultdict
from dataclasses import replace

import pytest
import torch
from scenarios import Fault
from test_split_batch import TWO, Run, with_faults

from distsgd.own_loop.script.fingerprints import checksum
from distsgd.split_batch.lockstep.notes import Notes

pytestmark = pytest.mark.usefixtures("one_thread")
AHEAD = replace(TWO, method="step_ahead", steps=80, values=40_000)
AUTO = replace(AHEAD, method="auto", settings={"total_steps": 80})
GRADIENT_BYTES = 4 * AHEAD.values


def carrying(bits, step_s=2.0):
    """Return the bandwidth for so many bits of each weight in a step."""
    return GRADIENT_BYTES * bits / 32 / step_s


class Watched(Run):
    """It notes the weights that the script sees after each step."""

    def __init__(self, *arguments, **options):
        self.seen = defaultdict(set)
        super().__init__(*arguments, **options)

    def after_step(self, participant, split, sleep):
        self.seen[participant.completed_steps].add(checksum(split.parameters[0].detach()))


class WithAdam(Run):
    def _model(self):
        weights, _ = super()._model()
        return weights, torch.optim.Adam([weights], 0.01)


class Clamping(WithAdam):
    """Its script limits a weight after each step."""

    def after_step(self, participant, split, sleep):
        split.parameters[0].data[0] = 5


class Overshooting(Run):
    """Its last weight has a curvature of 1, and a rate at which the script alone converges."""

    def _model(self):
        weights, _ = super()._model()
        return weights, torch.optim.SGD([weights], 1.5)

    def _gradient(self, weights, batch):
        gradient = super()._gradient(weights, batch)
        gradient[:-1] /= 100
        gradient[-1] = (weights.detach()[-1] - 0.01 * torch.tensor(batch).square().sin()).mean() / 4
        return gradient


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(1, 25))
def test_no_sample_is_left_out_whatever_fails(seed):
    run = with_faults(seed, "step_ahead", settings={"compression": "none"}, steps=90)
    assert run.left_out == 0, run.log


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25, 41))
def test_auto_ends_with_one_model_on_a_slow_link_whatever_fails(seed):
    run = with_faults(seed, "auto", kind=WithAdam, settings={"total_steps": 90}, steps=90, bandwidth=2e4, values=20_000)
    assert len({*run.training.models.values()}) == 1, run.log


@pytest.mark.slow
@pytest.mark.parametrize(("workers", "slower", "least"), [(2, 1, 1.85), (2, 3, 1.26), (4, 1, 3.4)])
def test_a_link_that_is_nearly_full_is_hidden(workers, slower, least):
    bandwidth = carrying(5 * (workers - 1), 4 / workers)
    run = Watched(replace(AHEAD, workers=workers, bandwidth=bandwidth, delay_s=0.03), lambda rank, _: slower**rank)
    assert run.speedup(5) > least, run.log
    assert {len(each) for each in run.seen.values()} == {1}


@pytest.mark.slow
def test_what_the_script_changes_between_steps_reaches_the_true_weights():
    run = Clamping(replace(AHEAD, steps=12))
    assert "EDITS ITS WEIGHTS" in run.log
    assert run.weights[0] == pytest.approx(5, abs=0.02)


@pytest.mark.slow
def test_the_quotas_follow_a_change_of_speed():
    run = Run(AHEAD, lambda rank, step: 3 if rank and step >= 40 else 1)
    assert run.speedup(60) > 1.25, run.log


@pytest.mark.slow
def test_speeds_that_change_alike_need_no_deal(monkeypatch):
    steps = []
    before_deal = Notes.before_deal
    monkeypatch.setattr(Notes, "before_deal", lambda notes: (steps.append(notes._worker.step), before_deal(notes)))
    Run(replace(AHEAD, steps=48), lambda _, step: 1.2 if step >= 20 else 1)
    assert max(steps) < 20


@pytest.mark.slow
def test_a_machine_that_comes_late_and_is_killed_costs_no_sample():
    scenario = replace(AHEAD, settings={"compression": "none"}, late_s={1: 30}, faults=[Fault("kill", 90, 30, rank=1)])
    run = Run(scenario)
    assert run.left_out == 0, run.log
    assert run.speedup(65) > 1.8, run.log


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "bits", "choice"),
    [
        (WithAdam, 1e5, "allreduce, which is exact"),
        (WithAdam, 12, "step_ahead (rotated, 8 bits)"),
        (WithAdam, 6, "step_ahead (rotated, 4 bits)"),
        (WithAdam, 2.8, "step_ahead (rotated, 2 bits)"),
        (WithAdam, 1.2, "split_local_sgd"),
        (Run, 6, "split_local_sgd"),
    ],
)
def test_auto_takes_the_most_bits_that_the_link_hides(kind, bits, choice):
    run = kind(replace(AUTO, bandwidth=carrying(bits)))
    assert f"It chose {choice}" in run.log, run.log


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "why"), [(Overshooting, "step_ahead is UNSTABLE"), (Clamping, "EDITS ITS WEIGHTS")])
def test_auto_leaves_it_if_it_does_not_suit_the_script(kind, why):
    run = kind(replace(AUTO, bandwidth=carrying(6)))
    chosen = [line.partition("It chose ")[2].split()[0] for line in run.log.splitlines() if "It chose" in line]
    assert why in run.log, run.log
    assert (chosen[0], chosen[-1]) == ("step_ahead", "split_local_sgd"), run.log
