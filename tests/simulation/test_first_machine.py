"""The first machine owns the job: it decides and takes every step, and another takes over if it is lost."""

import random
from dataclasses import replace

import pytest
from scenarios import Fault
from test_split_batch import TWO, Run
from test_undone_fixes import undone

from distsgd import ConfigError
from distsgd.core.elastic.membership import Membership
from distsgd.own_loop.elastic.ownership import Ownership
from distsgd.participant.at_place import AtPlace
from distsgd.split_batch import quotas

pytestmark = pytest.mark.usefixtures("one_thread")
STEPS = 30
HABITS = "breaks", "asks to stop", "hangs", "is killed", "is much faster"
LONGEST_WAIT_S = 60


class Job(Run):
    """A training whose added machines each have a bad habit."""

    def __init__(self, seed, habit=None, may_be_led=True):
        draw = random.Random(seed)
        workers = draw.randint(2, 3)
        self.habits = {rank: (habit or draw.choice(HABITS), draw.randint(3, 20)) for rank in range(1, workers)}
        kinds = {"hangs": ("stuck", 200), "is killed": ("kill", 10)}
        faults = [
            Fault(kinds[name][0], 2 * step, kinds[name][1], rank)
            for rank, (name, step) in self.habits.items()
            if name in kinds
        ]
        speeds = [1, *(0.02 if name == "is much faster" else 1 for name, _ in self.habits.values())]
        scenario = replace(TWO, seed=seed, workers=workers, steps=STEPS, faults=faults)
        super().__init__(scenario, lambda rank, _: speeds[rank], may_be_led=may_be_led)

    def ends_here(self, participant):
        habit = self.habits.get(participant.rank)
        is_agreed = participant.request_stop(habit == ("asks to stop", participant.completed_steps))
        return is_agreed or habit == ("breaks", participant.completed_steps)

    def _script(self, training, rank):
        """The user corrects a script that is refused, and starts it again."""
        try:
            super()._script(training, rank)
        except ConfigError:
            del self.habits[rank]
            super()._script(training, rank)

    def check(self):
        assert self.owners == {step: {0} for step in range(1, STEPS + 1)}, self.log
        assert max(self.times[step + 1] - self.times[step] for step in range(STEPS)) < LONGEST_WAIT_S, self.log
        self.assert_exact()


def away(seed, seconds):
    draw = random.Random(seed)
    fault = Fault(draw.choice(["kill", "power cut"]), draw.uniform(8, 30), seconds, rank=0)
    run = Run(replace(TWO, seed=seed, workers=draw.randint(2, 3), steps=STEPS, faults=[fault]))
    run.assert_exact()
    return [sorted(run.owners[step]) for step in range(1, STEPS + 1)]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("may_be_led", [True, False], ids=["led", "lockstep"])
@pytest.mark.parametrize("seed", range(20))
def test_the_first_machine_takes_every_step_whatever_the_others_do(seed, may_be_led):
    Job(seed, may_be_led=may_be_led).check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_the_others_wait_for_a_first_machine_that_returns_soon(seed):
    owners = away(seed, seconds=25)
    assert owners.count([0]) >= STEPS - 2 == STEPS - 2 + owners.count([1])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_the_next_machine_takes_over_from_a_lost_first_one_and_hands_back(seed):
    owners = away(seed, seconds=85)
    assert owners.count([]) <= 2
    assert {rank for each in owners for rank in each} == {0, 1}
    assert max(map(len, owners)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("habit", "fix"),
    [
        ("breaks", (AtPlace, "_announce_end", "loop.ownership and loop.is_added", "False")),
        ("asks to stop", (AtPlace, "_do_all_stop", " and not self._loop.is_added", "")),
        ("hangs", (Membership, "_check_wait", "self.hanging and self.has_state", "False")),
        ("is much faster", (quotas, "useless", " if rank != owner}", "}")),
    ],
)
def test_in_lockstep_a_seed_fails_without_its_fix(habit, fix):
    Job(1, habit, may_be_led=False).check()
    with undone(*fix), pytest.raises(AssertionError):
        Job(1, habit, may_be_led=False).check()


@pytest.mark.slow
def test_without_the_wait_the_first_machine_misses_steps():
    with undone(Ownership, "wait_for_first", "local.rank == 0 and watch.is_lost(self.say)", "True"):
        assert away(0, seconds=25).count([1]) > 2
