"""A split batch on the virtual clock: the script's own result, no sample left out, and no machine that harms."""

import random
from collections import defaultdict
from dataclasses import replace

import pytest
import torch
from scenarios import Fault, Scenario, simulate
from test_undone_fixes import undone

from distsgd import DistributedOptimizer
from distsgd.cli.screen import time_saved
from distsgd.own_loop.script.fingerprints import checksum
from distsgd.participant.optimizer import participant_of
from distsgd.participant.plan import Plan, Turn
from distsgd.split_batch.debts import Debts
from distsgd.split_batch.options import Cutting, Loss, StepOptions
from distsgd.split_batch.settings import Settings
from distsgd.split_batch.shape import Shape
from distsgd.split_batch.split import Split

pytestmark = pytest.mark.usefixtures("one_thread")
SHAPE = Shape(None, batch_size=3, accumulation=4, processes=1)
TWO = Scenario(1, 2, "allreduce", steps=40, step_s=4.0, delay_s=0.001, bandwidth=1e9)


class Run:
    """A training with one weight for each sample, which only that sample moves, and a last weight that all move."""

    def __init__(
        self,
        scenario,
        slower=lambda rank, step: 1,
        shape=SHAPE,
        loss=Loss.MEAN,
        is_free=True,
        replay_s=0,
        may_be_led=True,
    ):
        self.replay_s = replay_s
        self.scenario = scenario
        self.slower = slower
        self.options = StepOptions(
            shape=shape, own=shape, is_free=is_free, may_be_led=may_be_led, cutting=Cutting(loss)
        )
        self.samples = scenario.steps * shape.samples
        self.times = {}  # at which each step has first ended
        self.owners = defaultdict(set)  # of each step: the machines that have taken it as the owner of the job
        self.ends_s = {}  # by rank
        self.accounts = {}  # each machine's last state
        self.training = simulate(scenario, self._script)
        self.log = "\n".join(self.training.world.log)
        rule = self.training.broken_rule()
        assert rule is None or self.is_excused(rule), f"{rule}\n{self.log}"

    def is_excused(self, rule):
        return False

    def after_step(self, participant, split, sleep):
        """The place of evaluations and checkpoints."""

    def ends_here(self, participant):
        return False

    def speedup(self, first=0, last=None):
        last = last or self.scenario.steps
        return (last - first) * self.scenario.step_s / (self.times[last] - self.times[first])

    def assert_exact(self):
        weights, optimizer = self._model()
        for step in range(self.scenario.steps):
            weights.grad = sum(self._gradient(weights, batch) for batch in self._batches(step))
            torch.nn.utils.clip_grad_norm_(weights, 0.5)
            optimizer.step()
        torch.testing.assert_close(self.weights, weights.detach(), msg=lambda text: text + self.log)

    @property
    def left_out(self):
        return int(self.weights[: self.samples].eq(0).sum())

    def _model(self):
        weights = torch.nn.Parameter(torch.zeros(max(self.samples + 1, self.scenario.values)))
        return weights, torch.optim.SGD([weights], 0.1, momentum=0.5)

    def _batches(self, step):
        shape = self.options.shape
        return (step * shape.samples + torch.arange(shape.samples)).view(-1, shape.batch_size).tolist()

    def _gradient(self, weights, batch):
        gradient = torch.zeros_like(weights)
        gradient[batch] = 1 / len(batch)
        gradient[-1] = (weights.detach()[-1] - 3 * torch.tensor(batch).sin()).mean()
        return gradient / self.options.shape.accumulation

    def _script(self, training, rank):
        scenario = self.scenario
        weights, inner = self._model()
        team = {"elastic": "run", "rank": rank, "workers": scenario.workers, "timeout_s": scenario.timeout_s}
        model = torch.nn.ParameterList([weights])
        optimizer = DistributedOptimizer(inner, model, scenario.method, **scenario.settings, **team)
        participant = participant_of(optimizer)
        split = participant.split(self.options, Settings())
        participant.begin(Plan(total=scenario.steps))

        def compute(samples):
            sample_s = scenario.step_s / self.options.shape.samples * self.slower(rank, participant.completed_steps)
            training.world.sleep(samples * sample_s * training.world.running.random.uniform(0.98, 1.02))

        def attempt():
            work = split.share(self._batches(participant.completed_steps))
            compute(sum(len(part.samples) for parts in work.parts for part in parts) or len(work.probe))
            passes = zip(work.batches, split.weights(work), strict=True)
            kept = 0 if weights.grad is None else weights.grad
            weights.grad = kept + sum(weight * self._gradient(weights, batch) for batch, weight in passes)
            match training.troubles.pop(rank, None):
                case Fault("stuck", _, lasts_s):
                    training.world.sleep(lasts_s)
                case Fault("NaN") if len(split.deal.machines) > 1:
                    weights.grad[0] = torch.nan
            participant.drop_batch()  # this averages, as the end of a backward pass would

        try:
            while participant.completed_steps < scenario.steps and (turn := participant.begin_step()) is not Turn.END:
                for _ in range(2 * (turn is Turn.TRIAL)):
                    with split.timing(1):
                        compute(1)
                for _ in range(self.replay_s * (turn is Turn.JUMP)):
                    participant.note_replay()
                    training.world.sleep(1)
                if turn is Turn.COMPUTE:
                    self.times.setdefault(0, training.world.time_s)
                    attempt()
                    while self.options.is_free and not split.is_complete():
                        attempt()
                    torch.nn.utils.clip_grad_norm_(weights, 0.5)
                    participant.step()
                    weights.grad = None
                    split.must_repeat()
                    self.times.setdefault(participant.completed_steps, training.world.time_s)
                    self.owners[participant.completed_steps] |= {rank} & {participant.owner}
                    self.after_step(participant, split, training.world.sleep)
                    if self.ends_here(participant):
                        break
            self.accounts[rank] = split.state_dict()
            participant.finish()
            self.ends_s[rank] = training.world.time_s
            self.weights = weights.detach()
            training.models[rank] = checksum(self.weights)
        finally:
            participant.close()


def with_faults(seed, method, may_be_led=True, kind=Run, **changes):
    scenario = replace(Scenario.of(seed), method=method, step_s=6.0, **{"values": 200, "bandwidth": 1e6} | changes)
    speeds = random.Random(seed).choices([1, 1, 2, 3], k=scenario.workers)
    way = {"shape": Shape(None, 12, 1, 1), "is_free": False} if seed % 3 == 0 else {}
    return kind(scenario, lambda rank, _: speeds[rank], may_be_led=may_be_led, **way)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("may_be_led", [True, False], ids=["led", "lockstep"])
@pytest.mark.parametrize("seed", range(1, 31))
def test_allreduce_gives_the_scripts_own_result_whatever_fails(seed, may_be_led):
    with_faults(seed, "allreduce", may_be_led).assert_exact()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 25))
def test_local_steps_leave_no_sample_out_whatever_fails(seed):
    run = with_faults(seed, "local_sgd", settings={"period": 3}, steps=90)
    assert run.left_out == 0, run.log


@pytest.mark.slow
def test_those_rules_fail_without_their_fixes():
    killed = replace(TWO, faults=[Fault("kill", 21, 5, rank=1)], steps=25)
    with undone(Split, "is_complete", "present == self.deal.ranks", "True"):
        assert Run(killed).left_out > 0
    with undone(Debts, "settle", "rank not in stayed", "False"):
        assert Run(replace(killed, method="local_sgd", settings={"period": 4})).left_out > 0


@pytest.mark.slow
def test_samples_that_are_lost_in_the_last_round_are_counted():
    run = Run(replace(TWO, method="local_sgd", settings={"period": 8}, steps=16, faults=[Fault("kill", 26, 30, 1)]))
    assert f"ENDS WITHOUT {run.left_out} samples" in run.log


@pytest.mark.slow
@pytest.mark.parametrize(("slower", "least"), [(1, 1.9), (3, 1.28), (30, 0.98)])
def test_a_second_machine_helps_as_much_as_it_can(slower, least):
    run = Run(TWO, lambda rank, _: slower**rank)
    run.assert_exact()
    assert run.speedup() > least, run.log
    assert ("GETS NO WORK, because it is 30 times slower" in run.log) == (slower == 30)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", [{"shape": Shape(None, 12, 1, 1), "is_free": False}, {}], ids=["batch", "step"])
@pytest.mark.parametrize("fault", [Fault("freeze", 41, 50, rank=1), Fault("kill", 41, 5, rank=1)], ids=lambda x: x.kind)
@pytest.mark.parametrize(("method", "settings"), [("allreduce", {}), ("split_local_sgd", {"period": 8})])
def test_the_time_saved_counts_the_cost_of_a_machine_that_fails_and_returns(method, settings, fault, way):
    run = Run(replace(TWO, method=method, settings=settings, steps=60, faults=[fault]), replay_s=20, **way)
    saved_s = 60 * TWO.step_s - (run.times[60] - run.times[0])
    assert time_saved(run.accounts.values()) == pytest.approx(saved_s, abs=TWO.step_s)


@pytest.mark.parametrize("fault", [Fault("freeze", 41, 50, rank=1), Fault("kill", 41, 5, rank=1)], ids=lambda x: x.kind)
def test_all_remember_an_inexact_step_of_a_machine_that_fails_later(fault, monkeypatch):
    def share_and_skip_once(split, batches, share=Split.share):
        if (split._worker.rank, split._worker.step) == (1, 5):
            split.note_inexact()
        return share(split, batches)

    def flags():
        return [each["agreed"]["was_exact"] for each in Run(replace(TWO, faults=[fault])).accounts.values()]

    assert flags() == [True, True]
    monkeypatch.setattr(Split, "share", share_and_skip_once)
    assert flags() == [False, False]


@pytest.mark.slow
def test_quotas_follow_a_machine_that_slows_down():
    run = Run(TWO, lambda rank, step: 3 if rank and step >= 20 else 1)
    assert run.speedup(1, 20) > 1.9  # the first machine takes the first step alone, to time itself
    assert run.speedup(24) > 1.28


@pytest.mark.slow
def test_a_useless_machine_that_comes_late_never_joins():
    run = Run(replace(TWO, late_s={1: 90}), lambda rank, _: 30**rank)
    assert "GETS NO WORK" in run.log
    assert "joined" not in run.log
    assert run.speedup() > 0.99


@pytest.mark.slow
def test_a_machine_on_standby_takes_over_work_once_the_other_is_slow_too():
    run = Run(replace(TWO, timeout_s=900), lambda rank, step: 30 if rank or step >= 20 else 1)
    run.assert_exact()
    assert 30 * run.speedup(28) > 1.9, run.log


@pytest.mark.slow
def test_a_link_that_costs_more_than_it_saves_is_given_up():
    run = Run(replace(TWO, values=20_000, bandwidth=2e4))
    run.assert_exact()
    assert "GETS NO WORK, because with it and its link" in run.log
    assert run.speedup(20) > 0.98


@pytest.mark.slow
def test_a_batch_with_a_joint_loss_is_not_cut():
    run = Run(replace(TWO, steps=10), shape=Shape(None, 8, 1, 1), loss=Loss.JOINT)
    assert "keeps each batch whole" in run.log
    assert "GETS NO WORK, because a step cannot be split" in run.log


@pytest.mark.slow
def test_a_compressed_gradient_is_clipped_after_the_sum():
    plain, compressed = (
        Run(replace(TWO, settings=each), lambda rank, _: 3**rank) for each in ({}, {"compression": "int8"})
    )
    assert 0 < (compressed.weights - plain.weights).norm() < 0.03 * plain.weights.norm()


@pytest.mark.slow
def test_a_machine_stays_away_if_its_handover_would_cost_more_than_it_saves():
    run = Run(replace(TWO, method="auto", settings={"total_steps": 40}, values=20_000, bandwidth=4e3, late_s={1: 70}))
    assert "for the training's state, and it would save only" in run.log
    assert run.speedup() > 0.99


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bandwidth", "choice"),
    [(1e9, "allreduce, which is exact"), (5e5, "allreduce (int8), which is NOT"), (1e4, "split_local_sgd")],
)
def test_auto_takes_the_most_exact_way_that_the_link_carries(bandwidth, choice):
    run = Run(replace(TWO, method="auto", settings={"total_steps": 80}, steps=80, values=40_000, bandwidth=bandwidth))
    assert f"It chose {choice}" in run.log
    assert run.speedup() > 1.75, run.log


@pytest.mark.slow
@pytest.mark.parametrize("is_free", [True, False])
def test_auto_deals_out_whole_steps_that_cannot_be_split(is_free):
    run = Run(replace(TWO, method="auto", settings={"total_steps": 40}), shape=Shape(None, 1, 1, 1), is_free=is_free)
    assert "WHOLE STEPS" in run.log
    assert run.left_out == 0
    assert run.speedup() > 1.7, run.log


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 25))
def test_auto_leaves_no_sample_out_on_a_slow_link_whatever_fails(seed):
    run = with_faults(seed, "auto", settings={"total_steps": 90}, steps=90, bandwidth=2e4, values=20_000)
    assert run.left_out == 0, run.log


@pytest.mark.slow
def test_a_useless_third_machine_stays_away_from_a_pair():
    run = Run(
        replace(TWO, workers=3, method="auto", settings={"total_steps": 60}, steps=60),
        lambda rank, _: 30 ** (rank // 2),
    )
    assert "joined" not in run.log
    assert run.speedup() > 1.9


@pytest.mark.slow
def test_a_machine_that_was_slow_for_a_moment_soon_works_again():
    way = {"shape": Shape(None, 12, 1, 1), "is_free": False}
    run = Run(replace(TWO, steps=60, step_s=2.0), lambda rank, step: 15 if rank and step == 20 else 1, **way)
    assert run.speedup(20, 40) > 1, run.log
    assert run.speedup(40) > 1.9, run.log


@pytest.mark.slow
def test_nobody_waits_for_a_new_machines_long_replay():
    scenario = replace(TWO, steps=130, late_s={1: 90}, timeout_s=900)
    run = Run(scenario, shape=Shape(None, 12, 1, 1), is_free=False, replay_s=400)
    assert "GETS NO WORK" not in run.log
    assert run.speedup(0, 100) > 0.99, run.log
    assert run.speedup(115) > 1.9, run.log


@pytest.mark.slow
@pytest.mark.parametrize("is_free", [True, False])
def test_local_steps_cut_a_single_batch_instead_of_taking_turns(is_free):
    scenario = replace(TWO, method="split_local_sgd", settings={"period": 4})
    run = Run(scenario, shape=Shape(None, 12, 1, 1), is_free=is_free)
    assert "cuts the batches" in run.log
    assert "WHOLE STEPS" not in run.log
    assert run.speedup(8) > 1.9, run.log
