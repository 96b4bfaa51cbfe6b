"""A returning worker gets only what it lacks, and the others train meanwhile.

`broken_rule` compares the members' models bit for bit after each round, so it also checks each replay.
"""

import errno
import re
import shutil
from dataclasses import replace
from itertools import pairwise
from unittest import mock

import pytest
import torch
from scenarios import PERIOD, Fault, Scenario, simulate
from test_long_runs import ended_well, said

from distsgd.core.elastic import rounds
from distsgd.core.elastic.connections import Connections
from distsgd.core.elastic.shelf import Shelf

pytestmark = pytest.mark.usefixtures("one_thread")
VALUES = 100_000
SLOW = Scenario(steps=50, values=VALUES, bandwidth=4 * VALUES / 20)  # a model takes ten steps
KILL, GAP = Fault("kill", 45, 10, rank=1), Fault("isolation", 45, 20, rank=1)
SMALL = replace(SLOW, steps=24, values=10_000, bandwidth=1e4, faults=[Fault("kill", 15, 5, rank=1)])


def trained(scenario, folder=None, keeps_disk=True):
    """Also return the model sizes that were handed over, and the longest round of worker 0, in usual rounds."""
    times, nbytes, send = [], [0], Connections.send

    def counted(links, name, key, parts=()):
        nbytes[0] += sum(getattr(part, "nbytes", 0) for part in parts) * (key[0] in ("feed", "state"))
        send(links, name, key, parts)

    def script(training, rank):
        is_new = not keeps_disk and training.world.time_s > 1  # or it would replay from the initial weights
        with training.optimizer(rank, start=is_new) as (optimizer, weights):
            if keeps_disk:
                optimizer.load(f"{training.folder}/{rank}")
            for step in training.steps(optimizer):
                if rank == 0 and step % PERIOD == 0:
                    times.append(training.world.time_s)
                training.step(optimizer, weights, step)
                if keeps_disk and (step + 1) % 10 == 0:
                    optimizer.save(f"{training.folder}/{rank}")
            training.finish(optimizer, weights)

    with mock.patch.object(Connections, "send", counted):
        training = ended_well(simulate(scenario, script, folder))
    assert said(training, "has joined with the state"), "\n".join(training.world.log)
    longest = max(b - a for a, b in pairwise(times)) / (PERIOD * scenario.step_s)
    return training, nbytes[0] / (4 * scenario.values), longest


def replayed(training):
    return [int(re.search(r"the (\d+) rounds", line)[1]) for line in said(training, "replays the")]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("workers", [3, 2])
@pytest.mark.parametrize("fault", [KILL, GAP], ids=["from a checkpoint", "after a gap"])
def test_a_worker_gets_only_the_rounds_that_it_has_missed(fault, workers):
    training, models, _ = trained(replace(SLOW, workers=workers, faults=[fault], steps=40))
    [missed] = replayed(training)
    assert 2 <= missed <= 6
    assert models < 0.15


@pytest.mark.slow
@pytest.mark.parametrize("host", [0, 1])
def test_the_side_that_yields_after_a_split_replays_from_the_last_common_round(host):
    training, models, _ = trained(replace(SLOW, workers=2, faults=[GAP], host=host, steps=40))
    assert replayed(training)
    assert models < 0.15


@pytest.mark.slow_after_first
@pytest.mark.parametrize("workers", [2, 3])
def test_an_empty_disk_costs_one_model_and_nobody_waits_for_it(workers):
    _, models, longest = trained(replace(SLOW, workers=workers, faults=[KILL]), keeps_disk=False)
    assert 1 < models < 1.2
    assert longest < 1.5


@pytest.mark.slow
def test_a_worker_that_is_too_far_behind_downloads_the_model_instead():
    scenario = replace(SMALL, steps=130, step_s=0.5, faults=[Fault("kill", 45, 5, rank=1)])
    training, models, _ = trained(scenario, keeps_disk=False)
    assert said(training, "downloads the model")
    assert models < 2


@pytest.mark.slow
def test_the_full_handover_sends_the_optimizer_too_and_all_wait():
    training, models, longest = trained(replace(SLOW, faults=[KILL], full_handover=True, steps=34))
    assert 3 < models < 3.1  # the shared model, the donor's own, and SGD's momentum
    assert longest > 10
    assert not said(training, "train on")


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("method", "settings", "dtype"),
    [
        ("diloco", {}, torch.float32),
        ("diloco", {"compression": "int4", "outer_beta2": 0.9}, torch.float32),
        ("diloco", {"compression": "sparse_2bit"}, torch.float64),
        ("local_sgd", {"compression": {"name": "top_k", "kept": 0.02}}, torch.float32),
        ("local_sgd", {"compression": "sign"}, torch.float32),
        ("bmuf", {"compression": "int4", "nesterov": True}, torch.float32),
        ("qsr", {"compression": "int4"}, torch.float32),
        ("sparseloco", {}, torch.bfloat16),
        ("sparseloco", {"rule": "gain"}, torch.float32),
        ("sparseloco", {"rule": "paper", "lookahead": 0}, torch.float32),
    ],
)
def test_a_replay_computes_the_bits_of_the_members(method, settings, dtype):
    scenario = replace(SMALL, method=method, settings=settings, dtype=dtype, bandwidth=2e4)
    training, *_ = trained(scenario, keeps_disk=False)
    assert said(training, "while the others train on")


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("method", "most"), [("local_sgd", 1), ("diloco", 2)])
def test_without_compression_all_wait_but_only_for_the_shared_vectors(method, most):
    scenario = replace(SMALL, method=method, settings={"compression": "none"}, bandwidth=1e6)
    training, models, _ = trained(scenario)
    assert not said(training, "train on")
    assert most < models < most + 1.1  # the last mean of so small a model is one piece, which a member may still need


@pytest.mark.slow
def test_the_others_wait_for_a_worker_that_cannot_catch_up():
    scenario = replace(SMALL, method="local_sgd", settings={"compression": "int8"}, workers=2, step_s=0.2, steps=150)
    training, models, longest = trained(replace(scenario, faults=[Fault("kill", 15, 1, rank=1)]), keeps_disk=False)
    assert said(training, "downloads the model")
    assert longest > 5
    assert models < 5


@pytest.mark.slow
@pytest.mark.parametrize("at_s", [62, 80])
def test_a_follower_outlives_its_donor(at_s):
    faults = [Fault("kill", 45, 10, rank=2), Fault("kill", at_s, 5, rank=0)]
    training = ended_well(simulate(replace(SLOW, faults=faults, steps=60), without_a_disk))
    assert said(training, "worker 2 has joined")


@pytest.mark.parametrize("differs", [False, True])
def test_a_late_worker_replays_from_its_initial_weights_only_if_all_of_them_are_equal(differs, monkeypatch):
    def script(training, rank):
        with training.optimizer(rank, start=0) as (optimizer, weights):
            weights.data[1] += differs * rank  # no sample has this place
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
            training.finish(optimizer, weights)

    monkeypatch.setattr(rounds, "SAMPLES", 100)
    training = ended_well(simulate(replace(SMALL, workers=2, faults=[], late_s={1: 70}), script))
    assert replayed(training)
    assert bool(said(training, "downloads the model")) == differs
    assert said(training, "worker 1 has joined")


def without_a_disk(training, rank):
    with training.optimizer(rank) as (optimizer, weights):
        for step in training.steps(optimizer):
            training.step(optimizer, weights, step)
        training.finish(optimizer, weights)


def test_without_room_for_the_rounds_all_wait(monkeypatch):
    monkeypatch.setattr(Shelf, "put", mock.Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    training, *_ = trained(SMALL)
    assert said(training, "cannot keep its rounds in")
    assert not said(training, "train on")


@pytest.mark.parametrize("fault", ["kill", "NaN"])
def test_a_worker_keeps_its_own_optimizer_unless_that_may_be_spoiled(fault):
    found = []

    def script(training, rank):
        with training.optimizer(rank, start=0) as (optimizer, weights):
            optimizer.load(f"{training.folder}/{rank}")
            own, expected = optimizer.state[weights].get("momentum_buffer"), optimizer.stats()["steps"]
            for step in training.steps(optimizer):
                if step > expected:
                    found.append((own, optimizer.state[weights].get("momentum_buffer")))
                    found[-1] = tuple(None if each is None else each.clone() for each in found[-1])
                training.step(optimizer, weights, step)
                expected = step + 1
                if step == 3:
                    optimizer.save(f"{training.folder}/{rank}")
            training.finish(optimizer, weights)

    ended_well(simulate(replace(SMALL, faults=[Fault(fault, 15, 5, rank=1)]), script))
    [(own, after)] = found
    assert torch.equal(own, after) if fault == "kill" else after is None


def test_the_log_stays_smaller_than_the_vectors():
    sizes = []

    def script(training, rank):
        with training.optimizer(rank, start=0) as (optimizer, weights):
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
                shelves = {each.content.shelf for each in optimizer._participant._stepper.worker.round_log._rounds}
                sizes.append(sum(each.nbytes for each in shelves) / weights.nbytes)
            training.finish(optimizer, weights)

    ended_well(simulate(replace(SMALL, workers=2, faults=[], steps=150, step_s=0.01, bandwidth=1e9), script))
    assert 1 <= max(sizes) < 1.3


@pytest.mark.slow
def test_a_checkpoint_of_another_past_is_not_replayed_from(tmp_path):
    other = ended_well(simulate(replace(SMALL, seed=5, faults=[], steps=10), folder=tmp_path / "other"))

    def script(training, rank):
        if training.world.time_s > 1:
            shutil.copytree(f"{other.folder}/1", f"{training.folder}/1", dirs_exist_ok=True)
        with training.optimizer(rank, start=7) as (optimizer, weights):
            optimizer.load(f"{training.folder}/{rank}")
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
            training.finish(optimizer, weights)

    training = ended_well(simulate(replace(SMALL, steps=30, faults=[Fault("kill", 30, 5, rank=1)]), script))
    assert said(training, "downloads the model")
