"""What happens in a long training, with the real time limits. One worker's trouble stays its own."""

import shutil
from dataclasses import replace

import pytest
from scenarios import METHODS, Fault, Scenario, simulate

pytestmark = pytest.mark.usefixtures("one_thread")
MODEL_BYTES = 400_000
SHORT = Scenario(steps=12, faults=[])


def said(training, words):
    return [line for line in training.world.log if words in line]


def ended_well(training):
    assert training.broken_rule() is None, "\n".join(training.world.log)
    return training


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("workers", [2, 3])
def test_the_others_leave_out_a_stuck_worker_and_it_returns(method, workers):
    stuck = Fault("stuck", at_s=9, lasts_s=50, rank=0)
    training = ended_well(simulate(Scenario(workers=workers, method=method, steps=40, faults=[stuck], timeout_s=30)))
    assert said(training, "leaves out worker 0 after waiting for timeout_s=30")
    assert [line.split()[2] for line in said(training, "was left out")] == ["0"]


def test_a_stuck_last_member_does_not_keep_the_others_out():
    faults = [Fault("stuck", 25, 1e6, rank=1), Fault("kill", 30, 5, rank=0)]
    training = simulate(Scenario(workers=2, steps=14, faults=faults, timeout_s=30))
    assert not training.world.errors
    assert [*training.models] == [0]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("workers", [3, 2])
@pytest.mark.parametrize("seed", range(3))
def test_a_sleeper_with_the_server_does_not_leave_out_those_who_trained_on(seed, workers):
    sleep = Fault("freeze", at_s=9, lasts_s=30, rank=0)
    training = ended_well(simulate(Scenario(seed, workers, steps=35, faults=[sleep], host=0)))
    assert [line.split()[2] for line in said(training, "was left out")] == ["0"]


def test_an_upload_may_take_longer_than_the_timeout():
    def script(training, rank):
        with training.optimizer(rank, start=0) as (optimizer, weights):
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
            training.network.upload = MODEL_BYTES / 100
            training.finish(optimizer, weights)

    training = ended_well(simulate(replace(SHORT, workers=2, values=MODEL_BYTES // 4, timeout_s=30), script))
    assert training.world.time_s > 100
    assert not said(training, "leaves out")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("notice_at", [4, 5, 11])
def test_one_worker_may_save_alone_and_the_others_train_on(method, notice_at, tmp_path):
    def script(training, rank):
        with training.optimizer(rank) as (optimizer, weights):
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
                if step == 5:
                    with optimizer.averaged():
                        pass
                if (rank, step) == (2, notice_at):
                    optimizer.save(tmp_path)
                    return
            training.finish(optimizer, weights)

    training = simulate(replace(SHORT, method=method, timeout_s=30), script)
    assert not training.world.errors
    assert training.models[0] == training.models[1]
    assert said(training, f"worker 2 saves its own state of step {notice_at + 1}")
    assert not said(training, "has waited")
    assert (tmp_path / f"{notice_at + 1}.rank2-of-3.pt").exists()


def test_a_later_checkpoint_of_another_training_is_refused_and_kept(tmp_path):
    ended_well(simulate(Scenario(workers=2, steps=40, step_s=0.1), folder=tmp_path))
    shutil.rmtree(tmp_path / "0")
    training = simulate(Scenario(seed=1, workers=2, steps=40, late_s={1: 80}), folder=tmp_path)
    [error] = training.world.errors
    assert error.startswith("worker 1")
    assert "step 40 does not come from the training in the place, whose workers are at step" in error
    assert not said(training, "was left out")
    assert (tmp_path / "1/40.rank1-of-2.pt").exists()


def test_a_later_checkpoint_of_the_same_training_still_wins(tmp_path):
    ended_well(simulate(Scenario(workers=2, steps=10, step_s=0.1), folder=tmp_path))
    shutil.copytree(tmp_path / "0", tmp_path / "earlier")
    ended_well(simulate(Scenario(seed=1, workers=2, steps=40, step_s=0.1), folder=tmp_path))
    shutil.rmtree(tmp_path / "0")
    shutil.move(tmp_path / "earlier", tmp_path / "0")
    training = ended_well(simulate(Scenario(seed=2, workers=2, steps=50, late_s={1: 80}), folder=tmp_path))
    assert said(training, "worker 1 has a newer state, of step 40")


def models_sent_to_begin(scenario, folder, start):
    sent = []

    def script(training, rank):
        with training.optimizer(rank, start) as (optimizer, weights):
            optimizer.load(folder / str(rank))
            for step in training.steps(optimizer):
                sent.append(sum(training.network.bytes_sent.values()) / MODEL_BYTES)
                training.step(optimizer, weights, step)
            optimizer.save(folder / str(rank))
            training.finish(optimizer, weights)

    ended_well(simulate(scenario, script))
    return sent[0]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", METHODS)
def test_workers_that_begin_together_send_only_a_state_that_another_lacks(method, tmp_path):
    def sent(steps, folder, start=0):
        scenario = Scenario(steps, 2, method, steps=steps, values=MODEL_BYTES // 4, bandwidth=1e9)
        return models_sent_to_begin(scenario, tmp_path / folder, start)

    assert sent(3, "unequal", start=None) > 1
    assert sent(3, "equal") < 0.02
    assert sent(6, "equal") < 0.02  # both resume
    shutil.rmtree(tmp_path / "equal/0")
    assert sent(9, "equal") > 1


def test_checkpoints_of_one_step_from_different_trainings_are_not_taken_for_equal(tmp_path):
    for seed, name in enumerate("ab"):
        models_sent_to_begin(Scenario(seed, 2, steps=3, values=MODEL_BYTES // 4), tmp_path / name, start=seed)
    shutil.copytree(tmp_path / "b/1", tmp_path / "a/1", dirs_exist_ok=True)
    assert models_sent_to_begin(Scenario(2, 2, steps=6, values=MODEL_BYTES // 4), tmp_path / "a", start=0) > 1
