"""The rules and the arithmetic of scripts/race.py. Its training is replaced by a formula."""

import math
from unittest import mock

import pytest
from contest import rules, standings
from contest.kept import Kept
from contest.referee import Result, is_hopeless


@pytest.mark.parametrize("contestant", [rules.ALONE, rules.DDP, rules.POWER_SGD, rules.TORCHFT, rules.FIXED])
def test_all_try_equally_many_settings_in_whole_periods(contestant):
    entries = rules.entries(contestant)
    assert len({entry.settings for entry in entries}) == len(entries) == 8
    assert not any(rules.TUNING_STEPS % entry.period for entry in entries)


def test_sending_the_model_takes_as_many_steps_as_on_the_real_cluster():
    real = rules.REAL["message_bytes"] / 1.25e8 / rules.REAL["seconds_per_gradient"]
    assert rules.MODEL_BYTES / rules.Links(1000).bandwidth / rules.GRADIENT_S == pytest.approx(real)


def test_a_run_is_stopped_only_when_it_cannot_beat_one_machine():
    assert not any(is_hopeless(seconds / 100, seconds, 100) for seconds in range(101))
    assert not is_hopeless(0.0, 20, 100)  # a slow start
    assert is_hopeless(0.1, 26, 100)
    assert is_hopeless(0.99, 101, 100)


def test_a_speedup_counts_the_loss_that_was_reached_and_no_run_is_made_twice(tmp_path, monkeypatch):
    def result(run, limit_s):
        saved = 1 if run.entry.workers == 1 else 4 if run.seed == rules.TUNING_SEED else 3
        seconds = run.steps * (1 if run.entry.workers == 1 else 1.5)
        return Result(math.inf if run.kills else 20 - math.log(saved * run.steps), seconds, run.steps, 0)

    monkeypatch.setattr(standings, "simulated_step_s", lambda *_: rules.GRADIENT_S)
    for make in (result, mock.Mock(side_effect=AssertionError)):
        race = standings.Standings(Kept(tmp_path / "runs.jsonl", make))
        assert race.measured(rules.DDP, rules.Links(1000), 1) == pytest.approx(3 / 1.5)
        assert race.measured(rules.DDP, rules.Links(1000, kills=True), 1) is None
