"""Whatever the added machines suffer, the first one's job ends at most a little later than alone, with the same result.

python tests/simulation/test_nobody_waits.py 0 200    # prints each seed's time over that of the first machine alone
"""

import gc
import random
import re
import sys
from dataclasses import replace
from types import ModuleType

import pytest
import torch
from scenarios import KINDS, VARIANTS, Fault
from test_split_batch import SHAPE, TWO, Run
from test_undone_fixes import undone

from distsgd.core.elastic.backlog import StateCopy
from distsgd.core.environment import env
from distsgd.integrations.elastic.best_files import share_files
from distsgd.split_batch.led.accounts import Accounts
from distsgd.split_batch.led.crew import Crew
from distsgd.split_batch.led.first import FirstMachine
from distsgd.split_batch.shape import Shape

pytestmark = pytest.mark.usefixtures("one_thread")
STEPS = 100
STEP_S = 2.0
EVERY = 10  # steps, the script evaluates and saves
EVALUATION_S = 5.0
SAVE_S = 0.5
ALONE_S = STEPS * STEP_S + STEPS // EVERY * (EVALUATION_S + SAVE_S)
LONGEST = 1.05
ONE_BATCH = Shape(None, 12, 1, 1)
TROUBLES = [each for each in (*KINDS, *VARIANTS.values()) if each not in ("outage", "notice")]


class Job(Run):
    """A training with evaluations and checkpoints. An added machine never ends them early, which is the worst case."""

    def __init__(self, scenario, slower, disks_s=(), **options):
        self.disks_s = dict(disks_s)
        super().__init__(scenario, slower, **options)

    @classmethod
    def of(cls, seed):
        draw = random.Random(seed)
        workers = draw.randint(2, 4)
        added = range(1, workers)
        speeds = {0: 1} | {rank: draw.choice([1, 1, 3, 5, 30]) for rank in added}
        stumbles = {(draw.choice(added), draw.randrange(STEPS)) for _ in range(draw.choice([0, 5, 50]))}
        faults = [
            Fault(draw.choice(TROUBLES), draw.uniform(0, ALONE_S), draw.uniform(1, 40), draw.choice(added))
            for _ in range(draw.choice([0, 3, 12]))
        ]
        late_s = {rank: draw.uniform(70, 60 + ALONE_S) for rank in added if draw.random() < 0.25}
        faults = [each for each in faults if each.at_s > late_s.get(each.rank, 0)]
        links = {"delay_s": draw.choice([0.001, 0.03, 0.15]), "bandwidth": draw.choice([1e9, 1e5, 4e3])}
        links["host"] = 0 if links["delay_s"] > 0.1 else draw.choice([0, None])  # a far place costs time even alone
        changes = {"seed": seed, "workers": workers, "faults": faults, "late_s": late_s, "timeout_s": 2000} | links
        is_free = draw.random() < 0.5
        return cls(
            replace(TWO, steps=STEPS, step_s=STEP_S, **changes),
            lambda rank, step: speeds[rank] * (6 if (rank, step) in stumbles else 1),
            {rank: draw.choice([0, 0, 20]) for rank in added},
            shape=SHAPE if is_free else ONE_BATCH,
            is_free=is_free,
            replay_s=draw.choice([0, 5, 30]),
        )

    def is_excused(self, rule):
        """An evaluation that takes 30 times as long looks like a hang."""
        return rule.startswith("a healthy worker was left out") and "stood still" in rule

    def after_step(self, participant, split, sleep):
        if split.has_work or participant.completed_steps % EVERY or participant.phase.name == "COMPUTING":
            return
        with participant.averaged():
            sleep(EVALUATION_S * self.slower(participant.rank, -1))
            participant.of_owner("the metrics")
            sleep(SAVE_S + self.disks_s.get(participant.rank, 0))

    def ends_here(self, participant):
        return participant.request_stop(False)

    @property
    def ratio(self):
        return (self.ends_s[0] - self.times[0]) / ALONE_S

    def check(self):
        self.assert_exact()
        assert all(0 in self.owners[step] for step in range(1, STEPS + 1)), self.log
        assert self.ratio < LONGEST, self.log


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(24))
def test_no_seed_ends_later_than_the_first_machine_alone(seed):
    Job.of(seed).check()


def stumbling(is_free=True):
    """Its added machine fails again soon after each return."""
    way = {"shape": SHAPE if is_free else ONE_BATCH, "is_free": is_free}
    every_s, lasts_s = (9, 15) if is_free else (5, 4)
    faults = [Fault("stuck", at_s, lasts_s, rank=1) for at_s in range(9, 250, every_s)]
    return Job(replace(TWO, steps=STEPS, step_s=STEP_S, faults=faults), lambda *_: 1, **way)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fix", "is_free"),
    [
        ((FirstMachine, "_patience_for", "not self.dealer.repeats_exactly", "True"), True),
        ((FirstMachine, "_wait_for", "forecast.between_steps_s", "1000"), True),
        ((Accounts, "note_miss", "self.charge(ranks, lost_s)", "pass"), False),
    ],
    ids=["the deadline", "only machines that are there", "a rest after a miss"],
)
def test_a_job_takes_longer_without_each_rule(fix, is_free):
    def job():
        if fix[1] == "_wait_for":
            return Job(replace(TWO, steps=STEPS, step_s=STEP_S), lambda *_: 1, {1: 20})
        return stumbling(is_free)

    (right := job()).check()
    with undone(*fix):
        assert job().ratio > right.ratio + 0.02


@pytest.mark.slow
def test_the_first_machine_computes_only_the_samples_that_are_missing():
    run = Run(replace(TWO, faults=[Fault("stuck", 41, 100, rank=1)]))
    run.assert_exact()
    assert max(run.times[step + 1] - run.times[step] for step in range(40)) < 1.2 * TWO.step_s


@pytest.mark.slow
def test_a_slow_first_machine_says_what_handing_over_would_gain():
    job = Job(replace(TWO, steps=STEPS, step_s=STEP_S), lambda rank, _: 0.25 if rank else 1)
    [slower] = re.findall(r"worker 0 is (\S+) times slower than machine 1", job.log)
    assert float(slower) == pytest.approx(4, abs=0.15)  # each pass takes up to 2 % more or less
    assert "To hand the job over" not in Job(replace(TWO, steps=STEPS, step_s=STEP_S), lambda *_: 1).log


@pytest.mark.slow
@pytest.mark.parametrize(("size", "late_s"), [(1000, 0), (1000, 3), (5_000_000, 0)])
def test_the_first_machine_waits_for_a_best_checkpoint_that_it_lacks(tmp_path, size, late_s):
    class Keeping(Run):
        def ends_here(self, participant):
            if participant.completed_steps == self.scenario.steps:
                (folder := tmp_path / str(participant.rank)).mkdir()
                if participant.rank:
                    (folder / "best").write_bytes(b"x" * size)
                    env.sleep(late_s)
                share_files(participant, folder, [*folder.iterdir()])
            return False

    Keeping(replace(TWO, steps=12, bandwidth=1e6))
    assert (tmp_path / "0/best").read_bytes() == b"x" * size


LATE = replace(TWO, steps=300, step_s=1.0, late_s={1: 80}, timeout_s=2000, values=20_000)


@pytest.mark.slow
def test_a_machine_joins_although_the_copy_of_the_state_takes_longer_than_a_step(monkeypatch):
    copy = StateCopy.of

    def slowly(state):
        env.sleep(0.1 if "gradients" in state else 1.5)
        return copy(state)

    monkeypatch.setattr(StateCopy, "of", slowly)
    assert Run(LATE).speedup(200) > 1.9


@pytest.mark.slow
def test_a_machine_catches_up_after_a_replay_of_many_steps():
    run = Run(LATE, replay_s=12)
    assert "too far behind" not in run.log
    assert run.speedup(200) > 1.9


@pytest.mark.slow
def test_auto_chooses_again_for_a_machine_that_comes_back():
    changes = {"settings": {"total_steps": 80}, "steps": 80, "values": 40_000, "bandwidth": 5e5}
    run = Run(replace(TWO, method="auto", faults=[Fault("kill", 40, 10, 1)], **changes))
    assert run.speedup(60) > 1.8


def bytes_held_by(root):
    """The simulator's own objects do not count, because they keep every past connection."""
    found = {id(root): root}
    due = [root]
    while due:
        for each in gc.get_referents(due.pop()):
            is_global = isinstance(each, type | ModuleType) or (type(each) is dict and "__builtins__" in each)
            is_ours = type(each).__module__.startswith(("distsgd", "torch", "builtins", "collections", "functools"))
            if is_ours and not is_global and id(each) not in found:
                found[id(each)] = each
                due.append(each)
    return sum(each.nbytes if torch.is_tensor(each) else sys.getsizeof(each) for each in found.values())


class AlwaysBehind(Run):
    """Its added machine needs longer between two steps than the first one for a whole step."""

    def __init__(self, steps):
        self.sizes = [], []  # by rank
        scenario = replace(TWO, steps=steps, step_s=0.02, timeout_s=2000)
        super().__init__(scenario, shape=Shape(None, 1, 2, 1))

    def _model(self):
        self.samples = 200
        return super()._model()

    def _batches(self, step):
        return super()._batches(step % 100)

    def after_step(self, participant, split, sleep):
        sleep(0.03 * participant.rank)
        if participant.completed_steps % 20 == 0:
            self.sizes[participant.rank].append(bytes_held_by(participant))


@pytest.mark.slow
def test_memory_stays_level_with_a_machine_that_is_always_behind():
    with undone(Crew, "_judge_backlog", "MOST_STEPS_BEHIND", "100"):
        run = AlwaysBehind(5000)
    assert run.log.count("fallen too far behind") > 5
    for sizes in run.sizes:
        assert max(sizes) < 1.1 * max(sizes[: len(sizes) // 4])
    alone = Run(replace(run.scenario, workers=1, steps=500), shape=run.options.shape)
    assert run.speedup() > 0.97 * alone.speedup()


if __name__ == "__main__":
    torch.set_num_threads(1)
    for number in range(*map(int, sys.argv[1:])):
        (job := Job.of(number)).assert_exact()
        print(f"seed {number}: {job.ratio:.3f}", flush=True)
