"""The workers of `distsgd join` on the virtual clock: they grow in number, share the data and stop together."""

import os
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
from scenarios import PERIOD, Scenario, simulate

from distsgd.core.choosing import SPARSE, Choice
from distsgd.core.elastic.seats import FOLDER, STOP, key_of
from distsgd.core.joined import Joined

MACHINES = 2  # at the start. The others come later


def scenario_of(seed):
    scenario = Scenario.of(seed, workers=2 + seed % 3)
    late_s = {rank: 9.0 * rank for rank in range(MACHINES, scenario.workers)}
    faults = [each._replace(at_s=each.at_s + 40) for each in scenario.faults if each.kind != "notice"]
    method = "local_sgd" if scenario.method == "sgp" else scenario.method
    return replace(scenario, method=method, late_s=late_s, faults=faults, steps=60, host=None)


def run(scenario, stop_s=None):
    """Return the training, the batches of each rank, the last floors, and the steps at which they have stopped."""
    used, floors, stops = {rank: [] for rank in range(scenario.workers)}, [], {}

    def script(training, rank):
        values, folder = training.network.values, Path(training.folder, str(rank))
        folder.mkdir(exist_ok=True)
        values[key_of(rank)] = b"{}"
        if stop_s is not None and rank == 0:
            training.world.at(stop_s, values.update, {f"{FOLDER}/{STOP}": b""})
        launcher = Joined("run", rank, MACHINES, str(folder), MACHINES, os.getpid(), save_every_s=20)
        with mock.patch.dict(os.environ, launcher.variables):
            optimizer, weights = (created := training.optimizer(rank)).__enter__()
        try:
            batches = iter(optimizer.sampler(10**6, 1, shuffle=False))
            for step, [batch] in zip(training.steps(optimizer), batches, strict=False):
                training.step(optimizer, weights, step)
                used[rank].append(batch)
            floors.append(optimizer._participant._stepper.shares.floor)
            training.finish(optimizer, weights)
        except SystemExit:
            training.models[rank], stops[rank] = None, launcher.reported["step"]
        finally:
            created.__exit__(None, None, None)

    return simulate(scenario, script), used, floors, stops


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(1, 25))
def test_faults_and_added_machines_leave_one_model_and_skip_no_batch(seed):
    training, used, floors, _ = run(scenario_of(seed))
    assert training.broken_rule() is None, "\n".join(training.world.log)
    assert all(used.values())
    assert max(floors) > 30
    assert {*range(max(floors))} <= {batch for each in used.values() for batch in each}


CHOICES = [
    Choice("streaming_diloco", "int4", period=PERIOD, overlap=1, outer_lr=0.7, outer_momentum=0.5),
    Choice("streaming_diloco", period=PERIOD, overlap=1, outer_lr=0.7, outer_momentum=0.5),
    Choice("diloco", "int4", period=PERIOD, outer_lr=0.7, outer_momentum=0.5),
    Choice("local_sgd", "int4", period=PERIOD),
    Choice("sparseloco", SPARSE, period=PERIOD, one_in=32),
    Choice(compression="int8"),
    Choice(compression="power_sgd", rank=2),
    Choice(),
]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("choice", CHOICES, ids=lambda each: f"{each.method}-{each.compression}")
def test_room_for_more_machines_changes_neither_the_result_nor_the_traffic_of_a_choice_of_auto(choice):
    def trained(is_joined):
        sent = {}

        def script(training, rank):
            (folder := Path(training.folder, str(rank))).mkdir()
            training.network.values[key_of(rank)] = b"{}"
            launcher = Joined("run", rank, MACHINES, str(folder), MACHINES, os.getpid())
            with mock.patch.dict(os.environ, launcher.variables if is_joined else {}):
                optimizer, weights = (created := training.optimizer(rank, start=0)).__enter__()
            for step in training.steps(optimizer):
                training.step(optimizer, weights, step)
            sent[rank] = optimizer.stats()["bytes_sent"]
            training.finish(optimizer, weights)
            created.__exit__(None, None, None)

        scenario = Scenario(1, MACHINES, choice.method, steps=32, values=20_000, settings=choice.arguments)
        training = simulate(scenario, script)
        assert (training.world.errors, len({*training.models.values()})) == ([], 1)
        return training.models, sent

    assert trained(is_joined=True) == trained(is_joined=False)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(1, 13))
def test_all_stop_at_one_step_whenever_they_are_asked(seed):
    scenario = replace(scenario_of(seed), faults=[], bandwidth=1e6)
    if seed % 2:  # its means overlap with the steps
        scenario = replace(scenario, method="streaming_diloco", settings={"period": 4, "overlap": 2})
    training, _, _, stops = run(scenario, stop_s=50 + 1.7 * seed)
    assert (training.world.errors, len(stops), len({*stops.values()})) == ([], scenario.workers, 1), training.world.log
