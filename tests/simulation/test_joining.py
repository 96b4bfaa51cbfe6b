"""Who begins, who is refused, and whose state wins, with the real time limits."""

import copy
import re
from dataclasses import dataclass, field, replace

import pytest
import torch
from scenarios import Fault, Scenario, simulate
from test_long_runs import said

from distsgd.core.elastic.connections import Connections
from distsgd.errors import ConfigError, LoopError, RunFailedError
from distsgd.own_loop.elastic import fitting

pytestmark = pytest.mark.usefixtures("one_thread")
PAIR = Scenario(workers=2, method="diloco", steps=12, settings={"compression": "none"})
THREE = replace(PAIR, workers=3)


@dataclass
class Life:
    """The last start of a rank's script."""

    steps: list = field(default_factory=list)
    states: dict = field(default_factory=dict)  # by step
    weights: list | None = None
    stats: dict | None = None
    error: Exception | None = None


def lived(scenario, saved=None, changes=None, factor=lambda rank, step: 1):
    """All ranks get the same batches, so several compute what one does alone. The other arguments go by rank."""
    lives = {}

    def script(training, rank):
        lives[rank] = life = Life()
        try:
            given = (changes or {}).get(rank, {})
            with training.optimizer(rank, **given) as (optimizer, weights):
                if state := (saved or {}).get(rank):
                    optimizer.load_state_dict(copy.deepcopy(state))
                for step in optimizer.steps(scenario.steps):
                    life.steps.append(step)
                    training.world.sleep(scenario.step_s)
                    weights.grad = (weights.detach() - torch.arange(len(weights)).mul(step).sin()) * factor(rank, step)
                    optimizer.step()
                    life.states[step + 1] = copy.deepcopy(optimizer.state_dict())
                optimizer.finish()
                life.weights, life.stats = weights.tolist(), optimizer.stats()
        except (ConfigError, LoopError, RunFailedError) as error:
            life.error = error
        training.models[rank] = 0

    training = simulate(scenario, script)
    assert not training.world.errors
    return training, lives


@pytest.fixture(scope="module")
def alone():
    """An undisturbed training."""
    return lived(replace(PAIR, workers=1, values=2000))[1][0]


def kill_halfway(victim, monkeypatch):
    """End a worker for good when it sends or confirms the third piece of a state."""

    def dying(links, name, key, parts=()):
        dialler = links._dialler
        is_third = 2 in (key[-1], *(parts if key[-1] == "taken" else ()))
        if dialler.process.rank == victim and key[0] in ("state", "newest") and is_third:
            dialler.network.kill(dialler.process, hangs_up=True)
        send(links, name, key, parts)

    send = Connections.send
    monkeypatch.setattr(Connections, "send", dying)


def test_the_last_worker_goes_on_from_its_own_state_if_its_donor_dies(alone, monkeypatch):
    kill_halfway(0, monkeypatch)
    _, lives = lived(replace(PAIR, values=2000, late_s={1: 62}), {0: alone.states[6], 1: alone.states[4]})
    assert lives[0].weights is None
    assert (lives[1].steps[0], lives[1].weights) == (4, alone.weights)


@pytest.mark.parametrize(("victim", "first"), [(1, 4), (0, 6), (2, 6)], ids=["donor", "middle", "end"])
def test_a_common_start_takes_the_newest_state_of_those_who_stay(alone, monkeypatch, victim, first):
    kill_halfway(victim, monkeypatch)
    _, lives = lived(replace(THREE, values=2000), {0: alone.states[4], 1: alone.states[6]})
    assert not lives.pop(victim).steps
    assert [(life.steps[0], life.weights) for life in lives.values()] == [(first, alone.weights)] * 2


def test_a_newer_checkpoint_wins_although_it_comes_last(alone):
    training, lives = lived(replace(PAIR, values=2000, late_s={1: 62}), {0: alone.states[2], 1: alone.states[10]})
    assert said(training, "BEGINS WITH ONLY 1 of 2 workers, without worker 1")
    assert lives[1].steps[0] == 10
    assert not {7, 8, 9} & {*lives[0].steps}
    assert lives[0].weights == lives[1].weights == alone.weights


def test_the_newest_checkpoint_serves_when_all_were_gone(tmp_path):
    faults = [Fault("kill", 25, 30, rank=0), Fault("kill", 50, 5, rank=1)]
    training = simulate(replace(PAIR, steps=28, faults=faults), folder=tmp_path)
    assert training.broken_rule() is None
    last_view, _ = max(training.averages)
    assert min(step for view, step in training.averages if view == last_view) == 21  # the round after step 20


def test_a_lone_worker_needs_a_checkpoint_to_revive_a_training(alone):
    scenario = replace(PAIR, values=2000, faults=[Fault("kill", 7, 1e6, rank=0), Fault("kill", 7, 1, rank=1)])
    assert "no checkpoint" in str(lived(scenario)[1][1].error)
    life = lived(scenario, {1: alone.states[2]})[1][1]
    assert (life.steps[0], life.weights) == (2, alone.weights)


def test_an_old_checkpoint_wins_against_a_lone_worker_with_nan(alone):
    def factor(rank, step):
        return torch.nan if (rank, step) == (0, 6) else 1

    scenario = replace(PAIR, values=2000, steps=30, faults=[Fault("kill", 5, 20, rank=1)])
    _, lives = lived(scenario, {0: alone.states[2], 1: alone.states[2]}, factor=factor)
    assert lives[1].steps[0] == 2
    assert lives[0].weights == lives[1].weights
    assert torch.tensor(lives[0].weights).isfinite().all()


def test_a_worker_that_is_always_bad_stays_away_longer_each_time():
    training, lives = lived(replace(PAIR, steps=80), factor=lambda rank, _: 1 if rank else torch.nan)
    pauses = [int(found[1]) for line in training.world.log if (found := re.search(r"others after (\d+) s", line))]
    assert pauses == [2**times for times in range(len(pauses))]
    assert 6 <= len(pauses) <= 8
    assert torch.tensor(lives[0].weights).isfinite().all()
    assert lives[1].stats["present_share"] == 0.5


def test_a_worker_that_sleeps_through_the_end_gets_the_final_model():
    _, lives = lived(replace(PAIR, faults=[Fault("freeze", 9, 100, rank=0)]))
    assert len(lives[0].steps) < 8
    assert lives[0].weights == lives[1].weights


def test_a_training_ends_although_its_server_is_gone():
    training, lives = lived(replace(THREE, host=0, faults=[Fault("kill", 9, 1e6, rank=0)]))
    assert len(said(training, "has the final model, but")) == 2
    assert lives[1].weights == lives[2].weights is not None


@pytest.mark.parametrize(
    ("late_s", "change", "key", "words"),
    [
        (65, {"lr": 0.123}, "lr of the optimizer", "0.123"),
        (65, {"workers": 3}, "workers", "workers=2"),
        (0, {"workers": 3}, "workers", "workers=2"),
    ],
)
def test_a_worker_that_does_not_fit_is_refused_and_disturbs_nobody(late_s, change, key, words):
    _, lives = lived(replace(PAIR, late_s={1: late_s}), changes={1: change})
    assert (lives[1].error.key, words in str(lives[1].error)) == (key, True)
    assert (lives[0].error, lives[0].steps) == (None, [*range(12)])


@pytest.mark.parametrize("seed", range(3))
def test_at_the_start_the_settings_of_the_majority_win(seed):
    _, lives = lived(replace(THREE, seed=seed), changes={0: {"period": 6}})
    assert "period" in str(lives[0].error)
    assert lives[1].weights == lives[2].weights is not None


def test_two_that_start_together_cannot_share_a_rank(monkeypatch):
    monkeypatch.setattr(fitting, "check_before_joining", lambda _: None)  # neither had a record yet
    _, lives = lived(PAIR, changes={0: {"rank": 1}})
    assert "rank" in [life.error.key for life in lives.values() if life.error]


def test_a_worker_with_fewer_steps_is_told_so():
    def script(training, rank):
        with training.optimizer(rank, period=40) as (optimizer, weights):
            for _ in optimizer.steps(3 if rank else 12):
                training.world.sleep(1)
                weights.grad = torch.ones_like(weights)
                optimizer.step()
            if rank:
                with pytest.raises(LoopError, match="the same number of steps"):
                    optimizer.finish()
            else:
                training.finish(optimizer, weights)

    training = simulate(replace(PAIR, timeout_s=30), script)
    assert (training.world.errors, [*training.models]) == ([], [0])
