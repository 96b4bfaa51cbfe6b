"""Brings the checks of the added machines into the deals: who must leave, and when a step is a checking step."""

import math
from collections.abc import Collection, Sequence

from distsgd.own_loop.stepper import Stepper
from distsgd.split_batch.checks.checking import Checks
from distsgd.split_batch.checks.drift import Drift
from distsgd.split_batch.checks.probes import Probe
from distsgd.split_batch.polling import poll
from distsgd.split_batch.quotas import Deal, Machine, Step

DRIFTED = "its weights have moved away from the first machine's"


class WrongMachineError(Exception):
    """This added machine must leave, because it would spoil the training."""


class Checker:
    """One machine's side of that. All members call each method together."""

    def __init__(self, stepper: Stepper, is_on: bool) -> None:
        self.stepper = stepper
        self.is_on = is_on
        self.probe = Probe()  # of the last step, if that was a checking step
        self.drift = Drift(stepper)

    def who_leaves(self, checks: Checks, ranks: Collection[int]) -> Collection[int]:
        """Return those that compute something else, have drifted, or are gone. Raise if this one is refused."""
        problems = self.drift.problems() if self.is_on else {}
        if checks.is_running:
            probes = {rank: Probe.of(row) for rank, row in poll(self.stepper, self.probe.row).items()}
            problems |= dict.fromkeys({*ranks} - {*probes}, "") | checks.judge(probes)
        self.probe = Probe()
        if problem := problems.get(self.stepper.worker.rank):
            raise WrongMachineError(problem)
        return problems

    def is_due(self, checks: Checks, added: Collection[int], new: Collection[int], has_probes: bool) -> bool:
        """With local steps, the machines seldom have the same weights, except when one has just joined."""
        checks.follow(added, new, self.stepper.worker.step)
        if not (self.is_on and has_probes and self.drift.are_equal(checks.doubts)):
            checks.doubts = {}
        checks.is_running = bool(checks.doubts)
        return checks.is_running


def checking_deal(machines: Sequence[Machine], step: Step, is_free: bool) -> Deal:
    """The first machine takes all samples. If the number of its passes `is_free`, they fit on each of the others."""
    first, *added = machines
    room = min(each.batch_size for each in machines) if is_free else first.batch_size
    idle = [each._replace(whole_s=math.inf, cut_s=math.inf) for each in added]
    return Deal.best([first._replace(batch_size=room, whole_s=1.0, cut_s=1.0), *idle], step._replace(turns=1))
