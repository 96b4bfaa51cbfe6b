"""The rules of all adapters, on the virtual clock: one model, one moving average and one last step on all machines."""

from collections import defaultdict
from dataclasses import replace

import pytest
import torch
from fake_framework import Framework
from scenarios import Fault, Scenario, simulate
from test_undone_fixes import undone

from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.elastic.side_state import SideState
from distsgd.own_loop.script.fingerprints import checksum
from distsgd.participant.at_place import AtPlace

pytestmark = pytest.mark.usefixtures("one_thread")
THREE = Scenario(1, 3, "local_sgd", steps=20, timeout_s=40)


def run(scenario, ranks=(), **options):
    """Only these ranks get the options."""
    return simulate(scenario, lambda training, rank: Framework(training, rank).fit(**options if rank in ranks else {}))


def last_step(training, are_sent_away=False):
    rule = training.broken_rule()
    assert rule is None or (are_sent_away and "ENDED THE TRAINING" in rule), "\n".join([rule, *training.world.log])
    return training.models[0][0]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("is_auto", [False, True], ids=["named", "auto"])
@pytest.mark.parametrize("seed", range(1, 31))
def test_faults_leave_one_result(seed, is_auto):
    scenario = Scenario.of(seed)
    training = run(replace(scenario, method="auto") if is_auto else scenario)
    assert last_step(training) == scenario.steps
    assert not is_auto or scenario.workers < 4 or any('"auto" measured' in line for line in training.world.log)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(1, 25))
def test_all_end_with_what_a_script_has_saved_after_its_break(seed):
    scenario = replace(Scenario.of(seed), faults=[], host=None)
    scenario = replace(scenario, method="auto") if seed % 4 == 0 else scenario
    ranks = {seed % scenario.workers, seed // 2 % scenario.workers}
    assert last_step(run(scenario, ranks, breaks_at=1 + seed % 15), are_sent_away=True) == 1 + seed % 15


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["allreduce", "sparseloco", "sgp", "auto"])
def test_all_stop_soon_after_one_has_asked(method):
    assert last_step(run(replace(THREE, method=method), [2], asks_at=9)) in range(9, 12)


def test_a_returning_machine_has_the_others_teacher_and_moving_average_at_once():
    seen = defaultdict(list)

    def note(framework):
        seen[framework.count].append((checksum(framework.ema[0]), checksum(framework.model.teacher)))

    last_step(run(Scenario(1, 2, "allreduce", [Fault("kill", 5, 3, rank=1)], steps=13), [0, 1], after_step=note))
    assert {len(each) for each in seen.values()} == {1, 2}
    assert len(seen[13]) == 2
    assert all(len({*each}) == 1 for each in seen.values())


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["allreduce", "local_sgd"])
def test_fp16_beside_bf16_trains_like_fp16_everywhere_and_survives_an_overflow(method):
    def result(with_scaler):
        def script(training, rank):
            Framework(training, rank, torch.GradScaler("cpu") if rank in with_scaler else None).fit()

        training = simulate(Scenario(1, 2, method, [Fault("NaN", 4, 0, rank=1)], steps=6), script)
        assert last_step(training) == 6
        assert not any("left out" in line for line in training.world.log)
        return training.models

    assert result([1]) == result([0, 1])


FIXES = {
    "the others are sent away": (AtPlace, "_announce_end", "may_be_first and", "False and"),
    "those who come average": (ElasticLoop, "meeting", "len(ranks) > 1", "False"),
    "the final model has the moving average": (SideState, "load_state_dict", "tensor.data.copy_(value)", "pass"),
}


@pytest.mark.slow
@pytest.mark.parametrize("fix", FIXES.values(), ids=FIXES)
def test_an_early_end_fails_only_without_its_fix(fix):
    assert last_step(run(THREE, [1, 2], breaks_at=5), are_sent_away=True) == 5
    with undone(*fix), pytest.raises(AssertionError, match=r"has failed|different models|does not end"):
        last_step(run(THREE, [1, 2], breaks_at=5), are_sent_away=True)
