"""Lets the members agree on a deal: before each step, or with local steps after each mean."""

import math
from dataclasses import KW_ONLY, dataclass, field
from functools import reduce
from operator import or_
from typing import Any, NamedTuple

from distsgd.algorithms.allreduce import AllReduce
from distsgd.core import quotas
from distsgd.core.quotas import Balance, Deal, Machine, Step
from distsgd.core.survival import methods_in
from distsgd.own_loop.auto.chooser import Chooser
from distsgd.own_loop.split import choice, messages
from distsgd.own_loop.split.batch_norm import LEAST_SAMPLES, BatchNorms
from distsgd.own_loop.split.checker import DRIFTED, Checker, checking_deal
from distsgd.own_loop.split.checking import Checks
from distsgd.own_loop.split.debts import Debts
from distsgd.own_loop.split.exactness import Inexact
from distsgd.own_loop.split.polling import poll
from distsgd.own_loop.split.probes import NO_WEIGHTS
from distsgd.own_loop.split.settings import Settings
from distsgd.own_loop.split.speed import Speed
from distsgd.own_loop.split.terms import Cutting, Loss, Terms
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.together import say

UNTIMED = 3  # a machine that could not time itself begins as if it were so many times slower than the fastest
USUAL_TURNS = 8  # of the local steps that "auto" would choose
LONE_STEPS = 32  # between two deals of a machine that is alone
PLAIN_WHEN_ALONE = choice.LOCAL, "local_sgd"
DRIFT = 1.5  # "auto" chooses again once a step's computing time has changed so much


class Report(NamedTuple):
    """What each member tells the others."""

    processes: float
    batch_size: float
    whole_s: float
    cut_s: float
    is_settled: float  # its speed
    is_new: float  # it has joined since the last deal
    spent_s: float  # on computing and waiting, per step since the last deal
    lr: float
    inexact: float  # only a machine whose script has skipped a batch knows of that at first
    has_batch_norm: float
    mark: float = 0.0  # a checksum of its last step's first samples, if it has one
    has_probes: float = 0.0
    has_worked: float = 0.0  # see `Speed`
    may_be_led: float = 0.0


@dataclass
class Agreed:
    """What all members know. A newcomer gets it with their state."""

    deal: Deal | None = None
    cutting: Cutting = field(default_factory=Cutting)
    debts: Debts = field(default_factory=Debts)
    arrivals: list[int] = field(default_factory=list)  # the members, the newest last
    is_guess: bool = False  # a speed is unknown, so the next step is dealt anew
    chosen_for_s: float = 0.0  # the computing time for which "auto" has chosen. 0 if the members have changed since
    balance: Balance = field(default_factory=Balance)
    waiting_s: float = math.inf  # in a step of the present members, on average
    earlier_waiting_s: float = math.inf  # the same before the newest one came
    was_exact: bool = True  # all that f0c11475 has stored
    _: KW_ONLY
    inexact: int = 0  # the `Inexact` of all steps so far
    has_batch_norm: bool = False  # that is not frozen
    is_forced: bool = False  # batches are cut although their loss speaks against it
    checks: Checks = field(default_factory=Checks)
    is_led: bool = False  # the first machine gives orders. Otherwise all are in lockstep, and deal together

    def __post_init__(self) -> None:
        self.inexact = self.inexact or (0 if self.was_exact else int(Inexact.UNRECORDED))

    def state_dict(self) -> dict[str, Any]:
        deal = self.deal and [[*map(list, self.deal.machines)], [*self.deal.step]]
        parts = {"cutting": [*map(int, self.cutting)], "debts": vars(self.debts), "balance": [*self.balance]}
        parts["checks"] = vars(self.checks)
        return vars(self) | parts | {"deal": deal, "was_exact": not self.inexact}

    @classmethod
    def of(cls, state: dict[str, Any]) -> "Agreed":
        agreed = cls(**state)
        agreed.deal = state["deal"] and Deal(tuple(map(Machine._make, state["deal"][0])), Step(*state["deal"][1]))
        agreed.cutting = Cutting(*state["cutting"])
        agreed.debts = Debts(**state["debts"])
        agreed.balance = Balance(*state["balance"])
        agreed.checks = Checks(**state["checks"]) if "checks" in state else Checks(spared=[*agreed.arrivals])
        return agreed


class Dealer:
    """One machine's side of that agreement. All its processes call `deal` together."""

    def __init__(self, stepper: Stepper, terms: Terms, settings: Settings, chooser: Chooser | None) -> None:
        self.stepper = stepper
        self.terms = terms
        self.settings = settings
        self.chooser = chooser
        self.agreed = Agreed()
        self.speed = Speed()
        self.spent_s: list[float] = []  # in each step since the last deal
        self.machines: list[Machine] = []  # with their latest speeds
        self.met_at = -1  # the completed steps when the members last changed
        self.changes = 0  # of the deal or the members
        self.blames_link = False  # for the last machine that got no work
        self.batch_norms = BatchNorms(stepper.flat.model, terms.other_modules)
        terms.other_modules = ()  # the script may want to free them
        self.mark = 0
        self.calls = 1  # of `share` in the last step
        self.chosen_for: set[int] = set()  # the ranks whose links "auto" has measured
        self.are_all_leadable = False  # at the last deal
        self.checker = Checker(stepper, settings.check)
        self._life: object = None
        self._announced: Deal | None = None
        self._announcer = messages.Announcer(lambda text: say(stepper, text), stepper.worker.rank)

    @property
    def own(self) -> Machine:
        own = self.terms.own
        return Machine(self.stepper.worker.rank, own.processes, own.batch_size, self.speed.whole_s, self.speed.cut_s)

    @property
    def rounds(self) -> tuple[int, int]:
        """The method's period, and the steps that its mean takes to arrive."""
        part = next((each for each in methods_in(self.stepper.method.algorithm) if hasattr(each, "period")), None)
        return getattr(part, "period", 1), int(getattr(part, "overlap", 0) or 0)

    @property
    def step(self) -> Step:
        """Batches count as cuttable until the loss says otherwise."""
        terms = self.terms
        batches = terms.shape.processes * (terms.shape.accumulation if terms.is_free else 1)
        step = Step(batches, terms.shape.batch_size, self._grain, self.rounds[0], terms.together, terms.is_free)
        is_one_pass = not (terms.is_free or terms.allows_larger_pass)
        step = step._replace(needs_multiples=terms.needs_multiples, is_one_pass=is_one_pass)
        turns = max(step.turns, USUAL_TURNS, 2 * terms.together)
        return step._replace(turns=turns) if self.chooser and step.units == 1 else step

    @property
    def _grain(self) -> int:
        terms = self.terms
        if self.settings.cut is False or self.agreed.cutting.loss == Loss.JOINT or terms.together:
            return 0
        if self._spares_batch_norm:
            return 0
        return terms.grain * (1 if not self.agreed.has_batch_norm else 2 if self.settings.cut else LEAST_SAMPLES)

    @property
    def _spares_batch_norm(self) -> bool:
        """Whether batches stay whole because their halves would be too small for BatchNorm."""
        is_small = 2 * self.terms.grain <= self.terms.shape.batch_size < 2 * LEAST_SAMPLES * self.terms.grain
        return self.agreed.has_batch_norm and is_small and self.settings.cut is None

    @property
    def has_probes(self) -> bool:
        return self.terms.has_probes and not (self.terms.reads_ahead or self.terms.together)

    @property
    def may_be_led(self) -> bool:
        """Whether a machine could follow the steps by their gradients, and get samples only when it is on time."""
        terms = self.terms
        method = self.stepper.method
        is_exact = type(method.algorithm) is AllReduce and method.keeps_workers_equal
        is_bound = self.settings.quotas or terms.reads_ahead or terms.together or self.stepper.reduction.sharded
        return is_exact and terms.may_be_led and not is_bound

    @property
    def repeats_exactly(self) -> bool:
        """Whether a step can begin again without a trace in the result."""
        return self.terms.may_repeat and self.calls == 1

    @property
    def is_due(self) -> bool:
        return self.agreed.deal is None or self.agreed.is_guess or self.agreed.checks.is_running or self._has_merged

    @property
    def _has_merged(self) -> bool:
        period, overlap = self.rounds
        return (self.stepper.worker.step - overlap) % period == 0

    @property
    def is_exact(self) -> bool:
        return not self.inexact

    @property
    def inexact(self) -> Inexact:
        """Why the present steps are not those of the script alone, beyond rounding and random numbers."""
        agreed = self.agreed
        deal = agreed.deal
        method = self.stepper.method
        is_alone = deal is None or len(deal.machines) == 1
        is_shared = deal is not None and not is_alone and max(deal.quotas().values()) < 1
        cuts = deal is not None and deal.step.grain > 0 and (is_shared or deal.spare_samples < 0)
        has_batch_norm = self.batch_norms.are_live
        holds = {
            Inexact.LOCAL_STEPS: not (method.shares_gradients or (is_alone and method.name in PLAIN_WHEN_ALONE)),
            Inexact.COMPRESSION: method.shares_gradients and not (is_alone or method.keeps_workers_equal),
            Inexact.JOINED_BATCHES: deal is not None and self._joins_batches(deal),
            Inexact.FORCED_CUT: cuts and agreed.is_forced,
            Inexact.BATCH_NORM_PARTS: cuts and has_batch_norm,
            Inexact.BATCH_NORM_STATISTICS: is_shared and has_batch_norm and not cuts,
        }
        return Inexact(sum(reason for reason, does_hold in holds.items() if does_hold))

    def _joins_batches(self, deal: Deal) -> bool:
        """Return whether a pass has samples of several of the script's batches, and that may change the loss."""
        if self.terms.is_free or deal.step.batches == 1 or self.agreed.cutting.loss in (Loss.MEAN, Loss.SUM):
            return False
        parts = deal.parts([[0] * deal.step.batch_size] * deal.step.batches, self.stepper.worker.step)
        return any(len(own) > 1 for each in parts.values() for own in each)

    def stays_alone(self) -> bool:
        """Return whether this machine's only process can keep its deal without a poll. That takes milliseconds."""
        stepper = self.stepper
        transport = stepper.reduction.transport
        assert transport is not None
        is_settled = self.speed.is_settled and len(self.spent_s) < LONE_STEPS and not self.agreed.debts.owed
        is_simple = transport.local.size == 1 and stepper.method.shares_gradients
        if not (self.agreed.deal and is_settled and is_simple and self._life == transport.membership.name):
            return False
        if is_alone := self.agreed.arrivals == [*transport.membership.view.members] == [stepper.worker.rank]:
            self.machines = [self.own]
        return is_alone and not (self.chooser and not self.agreed.chosen_for_s)

    def deal(self, is_repeat: bool = False) -> str | None:
        """Return why this machine gets no work. The repeat of a step keeps all machines, and the method."""
        agreed = self.agreed
        reports = self._without_wrong(self._reports())
        if self.stepper.worker.rank not in reports:
            return DRIFTED
        self.learn(reports)
        self.are_all_leadable = all(each.may_be_led for each in reports.values())
        are_new = self._note_members(reports)
        self.met_at = self.stepper.worker.step if are_new else self.met_at
        machines = self._with_speeds(reports)
        if agreed.cutting.loss == Loss.UNKNOWN and self.wants_to_cut(machines):
            rows = poll(self.stepper, self.terms.find_cutting()).values()
            self.take_cutting(max(Cutting(*map(int, row)) for row in rows))
        self.name_whole_batches(machines)
        if self.settings.quotas and len(machines) > 1 and self.step.dealt_units == 1:
            self._announcer.name_broken_quotas()
        reasons = {} if is_repeat or self.settings.quotas else self._useless(machines, reports)
        if why := reasons.get(self.stepper.worker.rank):
            return why
        self.machines = machines = [each for each in machines if each.rank not in reasons]
        if self._must_check(reports):
            step = self.step._replace(grain=0) if agreed.cutting.loss == Loss.UNKNOWN else self.step
            agreed.deal = checking_deal(machines, step, self.terms.is_free)
            self.changes += 1
            return None
        if self.chooser and not is_repeat and any(each.whole_s for each in reports.values()):
            self._choose(self.chooser)
        step = self.step._replace(turns=self.rounds[0])
        best = Deal.best(machines, step._replace(grain=0) if agreed.cutting.loss == Loss.UNKNOWN else step)
        old = agreed.deal
        is_valid = old and not (are_new or reasons) and (old.step.grain or old.step.turns == step.turns)
        is_valid = is_valid and old and all(math.isfinite(each.whole_s) for each in old.machines)
        is_too_fine = old and old.step.grain and not 0 < step.grain <= old.step.grain  # BatchNorm was frozen before
        if not (old and is_valid) or is_too_fine or best.seconds() < quotas.CLEAR * old.seconds(machines):
            agreed.deal = best
            self.changes += 1
        self.announce()
        return None

    def learn(self, reports: dict[int, Report]) -> None:
        """Note what the members have found out about their scripts."""
        agreed = self.agreed
        agreed.inexact = reduce(or_, (int(each.inexact) for each in reports.values()))
        agreed.inexact |= Inexact.OTHER_RESULT * agreed.checks.was_too_late
        agreed.has_batch_norm = any(each.has_batch_norm for each in reports.values())
        self._compare_marks([each.mark for each in reports.values() if each.mark])
        if agreed.inexact & Inexact.OTHER_LOSS and agreed.cutting.loss != Loss.JOINT and not self.settings.cut:
            agreed.cutting = Cutting(Loss.JOINT)
            self._announcer.keep_whole(messages.OTHER_LOSS)

    def name_whole_batches(self, machines: list[Machine]) -> None:
        if self._spares_batch_norm and len(machines) > 1 and self._would_cut(machines):
            self._announcer.keep_whole(messages.SMALL_FOR_BATCH_NORM)

    def announce(self) -> None:
        agreed = self.agreed
        if agreed.deal and agreed.deal != self._announced and not agreed.is_guess:
            self._announced = deal = agreed.deal
            self._announcer.announce(deal, agreed.cutting, agreed.has_batch_norm, self._joins_batches(deal))

    def _without_wrong(self, reports: dict[int, Report]) -> dict[int, Report]:
        agreed = self.agreed
        agreed.checks.is_running &= agreed.deal is not None
        leaving = self.checker.who_leaves(agreed.checks, reports)
        return {rank: each for rank, each in reports.items() if rank not in leaving}

    def _must_check(self, reports: dict[int, Report]) -> bool:
        first, *added = (each.rank for each in self.machines)
        new = [rank for rank in added if reports[rank].is_new]
        return self.checker.is_due(self.agreed.checks, added, new, bool(reports[first].has_probes))

    def report(self) -> Report:
        """Call this once for each deal."""
        stepper = self.stepper
        speed = self.speed
        assert stepper.reduction.transport is not None
        life = stepper.reduction.transport.membership.name
        spent_s = sum(self.spent_s) / max(1, len(self.spent_s))
        is_new = life != self._life
        state = stepper.inner.lr, self.agreed.inexact, self.batch_norms.are_live, self.mark
        abilities = self.has_probes, speed.has_worked, self.may_be_led
        self.mark = 0
        self._life = life
        self.spent_s = []
        return Report(*self.own[1:], speed.is_settled, is_new, spent_s, *state, *abilities)

    def _reports(self) -> dict[int, Report]:
        """Reading weights waits for a GPU, so a machine that is alone sends zeros."""
        stepper = self.stepper
        own = self.report()
        assert stepper.reduction.transport is not None
        is_compared = self.settings.check and not stepper.reduction.transport.is_only_process
        rows = poll(stepper, [*own, *(self.checker.drift.sample() if is_compared else NO_WEIGHTS)])
        self.checker.drift.note({rank: row[len(own) :] for rank, row in rows.items()})
        reports = {rank: Report(*row[: len(own)]) for rank, row in rows.items()}
        if not (stepper.method.shares_gradients or math.isclose(own.lr, reports[min(reports)].lr, rel_tol=1e-5)):
            self._announcer.name_own_rate()
        return reports

    def _compare_marks(self, marks: list[float]) -> None:
        if len({*marks}) < len(marks):
            self.agreed.inexact |= int(Inexact.SAME_SAMPLES)
            self._announcer.name_same_samples()

    def _note_members(self, reports: dict[int, Report]) -> bool:
        """Return whether they have changed. Machines that resume together still have their unmerged steps."""
        agreed = self.agreed
        stayed = [rank for rank in agreed.arrivals if rank in reports and not (reports[rank].is_new and agreed.deal)]
        agreed.debts.settle(stayed, self.stepper.worker.step - self.rounds[1] if self._has_merged else 0)
        agreed.arrivals = stayed + [rank for rank in reports if rank not in stayed]
        if agreed.deal and agreed.deal.ranks == sorted(stayed) == [*reports]:
            return False
        agreed.chosen_for_s = 0.0
        agreed.balance = Balance()
        agreed.earlier_waiting_s = agreed.waiting_s if len(reports) == len(stayed) + 1 > 2 else math.inf
        agreed.waiting_s = math.inf
        return True

    def _with_speeds(self, reports: dict[int, Report]) -> list[Machine]:
        """While nobody knows its speed, the first machine works alone."""
        known = [each.whole_s for each in reports.values() if each.whole_s]
        units = self.step.dealt_units / sum(each.processes for each in reports.values())
        machines = []
        for rank, each in reports.items():
            guess_s = min(UNTIMED, max(1, units)) * min(known) if known else 1.0 if rank == min(reports) else math.inf
            most_s = math.inf if each.is_settled else max(1, units) * min(known, default=math.inf)  # so it is timed
            times = min(each.whole_s or guess_s, most_s), min(each.cut_s or guess_s, most_s)
            if self.settings.quotas:
                times = (min(known, default=1.0) * each.processes / self.settings.quota_of(rank),) * 2
            machines.append(Machine(rank, int(each.processes), int(each.batch_size), *times))
        self.agreed.is_guess = not known and len(reports) > 1
        return machines

    def wants_to_cut(self, machines: list[Machine]) -> bool:
        step = self.step
        best = Deal.best(machines, step)
        return bool(best.step.grain or self._joins_batches(best) or (step.grain and self.agreed.debts.owed))

    def _would_cut(self, machines: list[Machine]) -> bool:
        is_cuttable = self.agreed.cutting.loss != Loss.JOINT and not self.terms.together
        return is_cuttable and Deal.best(machines, self.step._replace(grain=self.terms.grain)).step.grain > 0

    def take_cutting(self, found: Cutting) -> None:
        agreed = self.agreed
        agreed.is_forced = found.loss == Loss.JOINT and bool(self.settings.cut)
        agreed.cutting = Cutting(Loss.MEAN) if agreed.is_forced else found
        if agreed.cutting.loss == Loss.JOINT:
            self._announcer.keep_whole(self.terms.why_whole)

    def _useless(self, machines: list[Machine], reports: dict[int, Report]) -> dict[int, str]:
        """A machine is judged once its speed is known, or if the steps leave nothing to time it with."""
        agreed = self.agreed
        if len(machines) == 1 or agreed.is_guess:
            return {}
        self.blames_link = False
        reasons = quotas.useless(machines, self.step, owner=min(reports))
        shares = Deal.best(machines, self.step).quotas()
        if reasons := {rank: why for rank, why in reasons.items() if reports[rank].is_settled or not shares[rank]}:
            return reasons
        if agreed.checks.is_running:  # such a step is no faster than one alone
            return {}
        return self._too_costly(machines, reports[agreed.arrivals[0]].spent_s)

    def _too_costly(self, machines: list[Machine], spent_s: float) -> dict[int, str]:
        """Blame the newest machine if the steps take longer than before it came, or than on the owner alone."""
        agreed = self.agreed
        owner = min(machines)
        newest = [rank for rank in agreed.arrivals if rank != owner.rank][-1]
        before_s = Deal.best([each for each in machines if each.rank != newest], self.step).seconds()
        without_s = min(quotas.alone_s([owner], self.step), (before_s + agreed.earlier_waiting_s) / quotas.CLEAR)
        agreed.balance = balance = agreed.balance.after(self.rounds[0], spent_s / without_s)
        usual_s = without_s * balance.cost / balance.steps
        agreed.waiting_s = max(0.0, usual_s - Deal.best(machines, self.step).seconds())
        if not balance.is_a_loss:
            return {}
        agreed.balance = Balance()
        agreed.earlier_waiting_s = math.inf
        agreed.chosen_for_s = 0.0
        self.blames_link = True
        return {newest: messages.slow_link(max(spent_s, usual_s), without_s, is_auto=self.chooser is not None)}

    def _choose(self, chooser: Chooser) -> None:
        before_s = self.agreed.chosen_for_s
        now_s = Deal.best(self.machines, self.step).seconds()
        if not before_s / DRIFT < now_s < before_s * DRIFT or (len(self.machines) == 1 and chooser.progress.link):
            choice.choose(chooser, self.machines, self.step, are_new=not before_s)
            self.agreed.chosen_for_s = now_s
            self.chosen_for |= {each.rank for each in self.machines}
