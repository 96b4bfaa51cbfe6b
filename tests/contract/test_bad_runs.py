"""A run of `run-experiment` leaves out a worker with NaN or absurd values, as the simulator does an absent one."""

import math
import time
from unittest import mock

import pytest
import torch.distributed as dist
from harness import SMALL, configure, run_processes
from methods import CPU
from replaying import replay

from distsgd.core.elastic import lifecycle, timing
from distsgd.core.files import read_json
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.training.components import Parts
from distsgd.runner.training.elastic import train_elastically

pytestmark = pytest.mark.multiproc
RUN = (
    *(word for word in SMALL if word != "evaluation.every=1000"),
    *("nodes=2", "gpus_per_node=1", "steps=40", "evaluation.every_steps=10"),
    *("failures.collective=continue", "failures.detection_s=60"),
)
DILOCO = ("algorithm=diloco", "algorithm.period=4")
STREAMING = ("algorithm=streaming_diloco", "algorithm.period=4", "compression=int4")
EAGER = ("algorithm=eager_diloco", "algorithm.period=4")


def can_admit(team):
    return team.waiting() and team.view == team.stored  # or the view without the culprit may take the next number


def with_bad_gradient(config, folder, culprits, bad_step, factor, back_at):
    """The culprit returns at the step `back_at`, however fast the two processes are."""
    iterates, factors = Parts.iterates, {bad_step: factor} if dist.get_rank() in culprits else {}

    def spoiled(parts):
        worker, team = parts.worker, parts.worker.transport.membership
        parts.problem.parameters[0].register_hook(lambda gradient: gradient * factors.pop(worker.step, 1))
        for x in iterates(parts):
            deadline_s = time.monotonic() + 60
            while worker.step == back_at and team.rank not in culprits and not can_admit(team):
                assert time.monotonic() < deadline_s
                time.sleep(0.01)
            yield x

    def admit(team, *arguments, now=lifecycle.admit, **keywords):
        return now(team, *arguments, **keywords) if team.step >= back_at else []

    def save(folder, step, rank, state, write=checkpoints.save):
        assert state["x"].abs().max() < 100
        write(folder, step, rank, state)

    with (
        mock.patch.object(timing, "LONGEST_BEAT_S", 0.02),
        mock.patch.object(Parts, "iterates", spoiled),
        mock.patch.object(lifecycle, "admit", admit),
        mock.patch.object(checkpoints, "save", save),
    ):
        train_elastically(config, folder, CPU, dist.get_rank())


def summary_of(typed, folder, *fault):
    run_processes(with_bad_gradient, 2, configure(*RUN, *typed), folder, *fault)
    return RunFolder(folder).summary()


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("typed", "culprit", "bad_step", "factor", "back_at"),
    [
        (DILOCO, 0, 1, math.nan, 4),
        (DILOCO, 1, 9, math.nan, 12),  # an evaluation comes before the next mean
        (("algorithm=allreduce",), 0, 5, 1e9, 5),
        (STREAMING, 1, 5, math.nan, 7),
        (("algorithm=sparseloco",), 1, 9, math.nan, 12),
        (EAGER, 0, 6, math.nan, 8),  # in the step in which it has left
        (EAGER, 0, 6, math.nan, 12),
    ],
)
def test_the_simulator_gives_the_same_bits_without_the_culprit(tmp_path, typed, culprit, bad_step, factor, back_at):
    summary = summary_of(typed, tmp_path, [culprit], bad_step, factor, back_at)
    [(rank, before, last)] = absences = read_json(tmp_path / "absences.json")["absences"]
    assert (rank, summary["diverged_at"]) == (culprit, None)
    assert before < bad_step <= last <= back_at
    simulated = replay([*RUN, *typed], absences)
    for key in ("loss_mean_model", "loss_workers_mean", "steps_lost"):
        assert summary[key] == simulated[key], key


@pytest.mark.parametrize("typed", [STREAMING, ("algorithm=dpsgd", "topology=ring")])
def test_the_first_worker_saves_no_values_that_it_has_not_sent_yet(tmp_path, typed):
    assert summary_of((*typed, "checkpoint_every=5"), tmp_path, [0], 5, math.nan, 9)["diverged_at"] is None


def test_a_run_in_which_all_diverge_reports_that(tmp_path):
    summary = summary_of(DILOCO, tmp_path, [0, 1], 2, math.nan, 0)
    assert (summary["diverged_at"], summary["steps_lost"]) == (3, 0)
