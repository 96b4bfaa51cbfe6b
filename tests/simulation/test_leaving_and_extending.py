"""How a worker leaves, what stays on its disk, and how a finished training goes on."""

import json
import shutil
import signal

import pytest
import torch
from scenarios import METHODS, Fault, Scenario, simulate
from test_long_runs import ended_well, said

from distsgd.core.elastic import rendezvous
from distsgd.own_loop.script.fingerprints import checksum

pytestmark = pytest.mark.usefixtures("one_thread")


def saved_steps(folder):
    return [int(file.stem) for file in folder.glob("*.complete")]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", METHODS)
def test_a_notice_lets_a_worker_save_and_the_others_go_on_at_once(method, tmp_path):
    scenario = Scenario(method=method, steps=18, faults=[Fault("notice", 29, 1e6, rank=1)])
    training = simulate(scenario, folder=tmp_path)
    assert not training.world.errors
    assert training.models[0] == training.models[2]
    [step] = saved_steps(tmp_path / "1")
    assert step > 10
    [line] = said(training, f"worker 1 saves step {step} into ./1, and stops")
    [noticed] = said(training, "worker 0 trains on with 2 of 3")
    assert float(noticed.split()[0]) - float(line.split()[0]) < 1
    assert json.loads((tmp_path / "1/model.json").read_text()) == {"step": 10, "is_final": False}


@pytest.mark.parametrize("is_ours", [True, False])
def test_a_notice_before_the_first_save_replaces_only_a_checkpoint_that_the_script_would(is_ours, tmp_path):
    def script(training, rank):
        with training.optimizer(rank) as (optimizer, weights):
            optimizer.load(tmp_path / ("0" if is_ours else "start"))
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
            optimizer.save(tmp_path / "0")
            training.finish(optimizer, weights)

    ended_well(simulate(Scenario(workers=1, steps=4), script))
    training = simulate(Scenario(workers=1, steps=9, faults=[Fault("notice", 3, 1e6, rank=0)]), folder=tmp_path)
    assert saved_steps(tmp_path / "0") == [6 if is_ours else 4]
    assert bool(said(training, "stops without a checkpoint")) != is_ours


def test_a_notice_ends_the_wait_for_a_stuck_worker(tmp_path):
    faults = [Fault("stuck", 25, 1e6, rank=0), Fault("notice", 40, 1e6, rank=1)]
    training = simulate(Scenario(workers=2, steps=20, faults=faults, timeout_s=100), folder=tmp_path)
    [line] = said(training, "worker 1 saves step")
    assert float(line.split()[0]) < 41


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR2])
def test_the_scripts_own_handler_runs_at_the_top_of_the_loop_and_may_save(number, tmp_path):
    def script(training, rank):
        with training.optimizer(rank) as (optimizer, weights):
            training.world.handle(number, handler := lambda *_: optimizer.save(tmp_path))
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
            assert training.world.handler_of(number) is handler
            training.finish(optimizer, weights)

    training = ended_well(simulate(Scenario(steps=10, faults=[Fault("notice", 9, 0, rank=1)], notice=number), script))
    assert said(training, f"worker 1 saves its own state of step {saved_steps(tmp_path)[0]}")
    assert not (tmp_path / "model.pt").exists()


def test_a_lone_save_does_not_wait_for_those_who_finish(tmp_path):
    def script(training, rank):
        with training.optimizer(rank) as (optimizer, weights):
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
            if rank == 1:
                optimizer.save(tmp_path)
            optimizer.finish([weights.detach() + rank])
            training.models[rank] = checksum(weights.detach())

    assert not said(ended_well(simulate(Scenario(steps=4), script)), "has waited")


@pytest.mark.parametrize("is_shared", [False, True])
def test_each_disk_has_the_current_average_and_says_whether_it_is_final(is_shared, tmp_path):
    def script(training, rank):
        folder = tmp_path / str(rank * (not is_shared))
        with training.optimizer(rank) as (optimizer, weights):
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
                if step % 5 == 4:
                    optimizer.save(folder)
            training.finish(optimizer, weights)
            optimizer.save(folder)

    training = ended_well(simulate(Scenario(steps=22, faults=[Fault("kill", 5, 10, rank=0)]), script))
    folders = [*tmp_path.iterdir()]
    assert len(folders) == (1 if is_shared else 3)
    for folder in folders:
        assert checksum(torch.load(folder / "model.pt")["0"]) == training.models[0]
        assert json.loads((folder / "model.json").read_text()) == {"step": 22, "is_final": True}


def extended(folder, steps, late_s=0):
    """Train for so many steps, and then up to step 60 in the same place."""
    first = ended_well(simulate(Scenario(workers=2, steps=steps, step_s=0.1), folder=folder))
    begun = {}

    def script(training, rank):
        if not training.network.values:
            training.network.values.update(first.network.values)
        with training.optimizer(rank) as (optimizer, weights):
            optimizer.load(folder / str(rank))
            for step in training.steps(optimizer):
                begun.setdefault(rank, step)
                training.step(optimizer, weights, step)
            training.finish(optimizer, weights)

    return lambda: (ended_well(simulate(Scenario(1, 2, steps=60, late_s={1: late_s}), script)), begun)


@pytest.mark.parametrize("late_s", [0, 90])
def test_a_longer_script_extends_a_finished_training_from_the_checkpoint_of_its_last_step(late_s, tmp_path):
    extend = extended(tmp_path, 10, late_s)
    shutil.rmtree(tmp_path / "1")
    training, begun = extend()
    assert begun[0] == 10 <= begun[1]
    assert not said(training, "REPEATS")


def test_an_extension_says_why_it_does_not_begin_at_the_end(tmp_path):
    training, begun = extended(tmp_path / "older", 14)()
    assert begun == {0: 10, 1: 10}
    assert len(said(training, "REPEATS THE STEPS FROM 10, its newest checkpoint, although")) == 2
    training, begun = extended(tmp_path / "none", 4)()
    assert begun == {0: 0, 1: 0}
    assert said(training, "has ended at step 4, but no worker has loaded a checkpoint of it")


@pytest.mark.slow
def test_a_crash_loop_takes_little_of_the_others_time():
    def script(training, rank):
        with training.optimizer(rank, start=0) as (optimizer, weights):
            for step in training.steps(optimizer):
                if rank == 2 and step:
                    training.world.at(training.world.time_s, training._suffer, Fault("kill", 0, 1, rank))
                training.step(optimizer, weights, step)
            training.finish(optimizer, weights)

    scenario = Scenario(method="local_sgd", steps=60, step_s=10, values=10_000, bandwidth=2e4, full_handover=True)
    training = ended_well(simulate(scenario, script))
    assert said(training, "has handed its state to worker 2 3 times in a row")
    assert 4 <= len(said(training, "worker 2 has joined")) <= 14


def test_old_views_are_deleted(monkeypatch):
    monkeypatch.setattr(rendezvous, "KEPT_VIEWS", 3)
    faults = [Fault("kill", at_s, 1, rank=1) for at_s in (5, 20, 35)]
    training = ended_well(simulate(Scenario(steps=28, faults=faults)))
    assert len(said(training, "worker 1 has joined")) == 3
    assert len([key for key in training.network.values if "/view-" in key]) == 3


def test_the_number_of_a_deleted_view_cannot_be_used_again(tmp_path, monkeypatch):
    monkeypatch.setattr(rendezvous, "KEPT_VIEWS", 3)
    place = rendezvous.Rendezvous(tmp_path)
    assert all(place.propose(rendezvous.View(number, {0: "a"})) for number in range(6))
    assert not any(place.propose(rendezvous.View(number, {1: "b"})) for number in range(6))
    assert place.newest()[:2] == (5, {0: "a"})


def test_a_copy_is_averaged_with_one_models_bytes():
    def script(training, rank):
        with training.optimizer(rank, start=0) as (optimizer, weights):
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
            before = training.network.bytes_sent[rank]
            with optimizer.averaged([ema := torch.full_like(weights, rank)]):
                assert ema.eq(0.5).all()
                sent.append((training.network.bytes_sent[rank] - before) / weights.nbytes)
            training.finish(optimizer, weights)

    sent = []
    ended_well(simulate(Scenario(workers=2, steps=2, values=200_000, bandwidth=1e8), script))
    assert max(sent) == pytest.approx(1, abs=0.02)
