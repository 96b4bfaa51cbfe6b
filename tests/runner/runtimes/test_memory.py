"""Parameters that move to other memory are still trained, and a loaded checkpoint does not stay in memory."""

import gc
import weakref
from pathlib import Path
from unittest import mock

import pytest
import torch
from harness import configure, run_processes, simulated_run, trajectory
from moving import Moving
from refusals import refused
from torch.utils._pytree import tree_leaves

from distsgd.runner.problems.problem import Problem
from distsgd.runner.runs import checkpoints
from distsgd.runner.runtimes.real.in_place import InPlaceSteps
from distsgd.runner.training import components, recording
from distsgd.runner.training.train import train

CPU = torch.device("cpu")
TASK = ("dataset=digits", "batch_size=8", "device=cpu", "nodes=2", "steps=5", "optimizer=adamw")
WAYS = ("not", "set", "data")


def moving(how):
    return *TASK, "model._target_=moving.Moving", f"+model.how={how}"


def in_place_and_flat(configs):
    with (
        mock.patch.object(components, "speedups_on", return_value={"in_place"}),
        mock.patch.object(InPlaceSteps, "descend", side_effect=InPlaceSteps.descend, autospec=True) as spy,
    ):
        in_place = [trajectory(config)["iterates"] for config in configs]
    assert spy.called
    return in_place, [trajectory(config)["iterates"] for config in configs]


@pytest.mark.slow_after_first
@pytest.mark.multiproc
@pytest.mark.parametrize("typed", ["algorithm=allreduce", "algorithm=allreduce problem.accumulate=2", "algorithm=sgp"])
def test_processes_train_moved_parameters(typed):
    configs = [configure(*moving(how), *typed.split(), "launcher=local") for how in WAYS]
    for results in run_processes(in_place_and_flat, 2, configs):
        for still, *moved in results:
            assert all(torch.equal(each, still) for each in moved)


def test_the_simulator_trains_moved_parameters():
    still, *moved = (simulated_run(*moving(how), "gpus_per_node=1") for how in WAYS)
    assert all(torch.equal(each, still) for each in moved)


@pytest.mark.parametrize("how", WAYS)
def test_a_vector_that_was_changed_in_place_is_read_again(how):
    problem, batch = Problem(Moving(10, how)), (torch.rand(4, 64), torch.arange(4))
    problem.gradient(x := problem.initial(), batch)
    x.mul_(3)
    assert torch.equal(problem.gradient(x, batch)[1], problem.gradient(x.clone(), batch)[1])


def test_what_cannot_work_is_refused():
    with refused("model._target_", mentions="bias"):
        configure(*moving("anew"))


def vectors_left_of_the_checkpoint(config, folder):
    loaded, load, left = [], checkpoints.load, []

    def watched(*arguments):
        saved = load(*arguments)
        vectors = tree_leaves([saved["x"], saved["worker"]["state"]])
        loaded.extend(weakref.ref(each) for each in vectors if isinstance(each, torch.Tensor))
        return saved

    def count(recorder):
        if recorder.worker.step == config.steps:
            gc.collect(1)
            left.append(sum(each() is not None for each in loaded))
        step(recorder)

    step = recording.Recorder.step
    with mock.patch.object(checkpoints, "load", watched), mock.patch.object(recording.Recorder, "step", count):
        train(config, Path(folder), CPU)
    return len(loaded), left[-1]


@pytest.mark.multiproc
def test_a_resumed_run_frees_its_checkpoint(tmp_path):
    typed = ("algorithm=diloco", "algorithm.period=2", "steps=16", "checkpoint_every=9", "launcher=local")
    config = configure(*TASK, *typed)
    _, resumed = (run_processes(vectors_left_of_the_checkpoint, 2, config, str(tmp_path)) for _ in range(2))
    for loaded, left in resumed:
        assert loaded >= 3
        assert left == 0
