"""Lets machines that all need each other agree on a deal: before each step, or with local steps after each mean.

Each polls the same reports, and so comes to the same result. That serves all steps that cannot be led.
"""

import math

from distsgd.own_loop.auto.chooser import Chooser
from distsgd.split_batch import messages, quotas
from distsgd.split_batch.checks.checker import DRIFTED, checking_deal
from distsgd.split_batch.checks.probes import NO_WEIGHTS
from distsgd.split_batch.dealer import Dealer, Report
from distsgd.split_batch.lockstep import choice
from distsgd.split_batch.lockstep.notes import Notes
from distsgd.split_batch.polling import poll
from distsgd.split_batch.quotas import Balance, Deal, Machine

UNTIMED = 3  # a machine that could not time itself begins as if it were so many times slower than the fastest
LONE_STEPS = 32  # between two deals of a machine that is alone
DRIFT = 1.5  # "auto" chooses again once a step's computing time has changed so much


class Lockstep:
    """One machine's side of that agreement. All its processes call `deal` together."""

    def __init__(self, dealer: Dealer) -> None:
        self.dealer = dealer
        self.stepper = dealer.stepper
        self.blames_link = False  # for the last machine that got no work
        self.are_all_leadable = False  # at the last deal
        self._was_testing = False  # likewise
        self._notes = dealer.stepper.worker.late.notes = Notes(dealer)

    @property
    def is_due(self) -> bool:
        agreed = self.dealer.agreed
        is_usual = self._notes.is_deal_due if self.stepper.method.steps_ahead else self._has_merged
        return agreed.deal is None or agreed.is_guess or agreed.is_testing or is_usual

    @property
    def _has_merged(self) -> bool:
        period, overlap = self.dealer.rounds
        return (self.stepper.worker.step - overlap) % period == 0

    def stays_alone(self) -> bool:
        """Return whether this machine's only process can keep its deal without a poll. That takes milliseconds."""
        dealer = self.dealer
        stepper = self.stepper
        transport = stepper.reduction.transport
        assert transport is not None
        is_settled = dealer.speed.is_settled and len(dealer.spent_s) < LONE_STEPS and not dealer.agreed.debts.owed
        is_simple = transport.local.size == 1 and stepper.method.shares_gradients
        if not (dealer.agreed.deal and is_settled and is_simple and dealer.life == transport.membership.name):
            return False
        if is_alone := dealer.agreed.arrivals == [*transport.membership.view.members] == [stepper.worker.rank]:
            dealer.machines = [dealer.own]
        return is_alone and not (dealer.chooser and not dealer.agreed.chosen_for_s)

    def deal(self, is_repeat: bool = False) -> str | None:
        """Return why this machine gets no work. The repeat of a step keeps all machines, and the method."""
        if self.stepper.method.steps_ahead:
            self._notes.before_deal()
        why = self._deal(is_repeat)
        if self.stepper.method.steps_ahead:  # "auto" may have changed the method
            self._notes.after_deal()
        return why

    def _deal(self, is_repeat: bool) -> str | None:
        dealer = self.dealer
        agreed = dealer.agreed
        reports = self._reports()
        if reports[first := min(reports)].must_be_alone and not is_repeat:
            agreed.checks.is_running = False
            self.blames_link = True
            if self.stepper.worker.rank != first:
                return dealer.why_alone or "the first machine's script must take its steps alone"
            reports = {first: reports[first]}
        reports = self._without_wrong(reports)
        if self.stepper.worker.rank not in reports:
            return DRIFTED
        dealer.learn(reports)
        self.are_all_leadable = all(each.may_be_led for each in reports.values())
        are_new = self._note_members(reports)
        dealer.met_at = self.stepper.worker.step if are_new else dealer.met_at
        machines = self._with_speeds(reports)
        dealer.name_whole_batches(machines)
        if dealer.settings.quotas and not all(Deal.best(machines, dealer.step).quotas().values()):
            dealer.announcer.say_once(messages.NO_QUOTAS if dealer.step.dealt_units == 1 else messages.COARSE_QUOTAS)
        reasons = {} if is_repeat or dealer.settings.quotas else self._useless(machines, reports)
        if why := reasons.get(self.stepper.worker.rank):
            return why
        dealer.machines = machines = [each for each in machines if each.rank not in reasons]
        dealer.plan_proof(machines)
        agreed.checks.is_running = self._must_check(reports) and agreed.proofs.prover is None
        self._was_testing = must_check = agreed.is_testing
        are_timed = [each.whole_s > 0 for each in reports.values()]
        if dealer.chooser and not is_repeat and (all(are_timed) if must_check else any(are_timed)):
            self._choose(dealer.chooser)  # first, because the link may need long for the check's whole gradient
        if must_check:
            agreed.deal = checking_deal(machines, dealer.safe(dealer.step), dealer.options.is_free)
            dealer.changes += 1
            return None
        step = dealer.step._replace(turns=dealer.rounds[0])
        best = Deal.best(machines, dealer.safe(step))
        old = agreed.deal
        is_valid = old and not (are_new or reasons) and (old.step.grain or old.step.turns == step.turns)
        is_valid = is_valid and old and all(math.isfinite(each.whole_s) for each in old.machines)
        is_too_fine = old and old.step.grain and not 0 < dealer.safe(step).grain <= old.step.grain
        if not (old and is_valid) or is_too_fine or best.seconds() < quotas.CLEAR * old.seconds(machines):
            agreed.deal = best
            dealer.changes += 1
        dealer.announce()
        return None

    def _without_wrong(self, reports: dict[int, Report]) -> dict[int, Report]:
        dealer = self.dealer
        agreed = dealer.agreed
        agreed.checks.is_running &= agreed.deal is not None
        leaving = dealer.checker.who_leaves(agreed.checks, reports)
        for rank in leaving:
            dealer.note_wrong(rank)
        return {rank: each for rank, each in reports.items() if rank not in leaving}

    def _must_check(self, reports: dict[int, Report]) -> bool:
        dealer = self.dealer
        first, *added = (each.rank for each in dealer.machines)
        new = [rank for rank in added if reports[rank].is_new]
        return dealer.checker.is_due(dealer.agreed.checks, added, new, bool(reports[first].has_probes))

    def _reports(self) -> dict[int, Report]:
        """Reading weights waits for a GPU, so a machine that is alone sends zeros."""
        dealer = self.dealer
        stepper = self.stepper
        own = dealer.report()
        count = len(own.row)
        assert stepper.reduction.transport is not None
        is_compared = dealer.settings.check and not stepper.reduction.transport.is_only_process
        rows = poll(stepper, [*own.row, *(dealer.checker.drift.sample() if is_compared else NO_WEIGHTS)])
        dealer.checker.drift.note({rank: row[count:] for rank, row in rows.items()})
        reports = {rank: Report.of(row[:count]) for rank, row in rows.items()}
        if not (stepper.method.shares_weights or math.isclose(own.lr, reports[min(reports)].lr, rel_tol=1e-5)):
            dealer.announcer.say_once(messages.OWN_RATE)
        return reports

    def _note_members(self, reports: dict[int, Report]) -> bool:
        """Return whether they have changed. Machines that resume together still have their unmerged steps."""
        dealer = self.dealer
        agreed = dealer.agreed
        stayed = [rank for rank in agreed.arrivals if rank in reports and not (reports[rank].is_new and agreed.deal)]
        agreed.debts.settle(stayed, self.stepper.worker.step - dealer.rounds[1] if self._has_merged else 0)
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
        dealer = self.dealer
        known = [each.whole_s for each in reports.values() if each.whole_s]
        dealer.agreed.is_guess = not known and len(reports) > 1
        if dealer.settings.quotas:
            measured = [each.machine(rank) for rank, each in reports.items()]
            return quotas.paced(measured, dealer.settings.quota_of)
        units = dealer.step.dealt_units / sum(each.processes for each in reports.values())
        machines = []
        for rank, each in reports.items():
            guess_s = min(UNTIMED, max(1, units)) * min(known) if known else 1.0 if rank == min(reports) else math.inf
            most_s = math.inf if each.is_settled else max(1, units) * min(known, default=math.inf)  # so it is timed
            times = min(each.whole_s or guess_s, most_s), min(each.cut_s or guess_s, most_s)
            machines.append(Machine(rank, int(each.processes), int(each.batch_size), *times))
        return machines

    def _useless(self, machines: list[Machine], reports: dict[int, Report]) -> dict[int, str]:
        """A machine is judged once its speed is known, or if the steps leave nothing to time it with."""
        dealer = self.dealer
        agreed = dealer.agreed
        if len(machines) == 1 or agreed.is_guess:
            return {}
        self.blames_link = False
        reasons = quotas.useless(machines, dealer.step, owner=min(reports))
        shares = Deal.best(machines, dealer.step).quotas()
        if reasons := {rank: why for rank, why in reasons.items() if reports[rank].is_settled or not shares[rank]}:
            return reasons
        if self._was_testing:  # such a step is no faster than one alone
            return {}
        return self._too_costly(machines, reports[agreed.arrivals[0]].spent_s)

    def _too_costly(self, machines: list[Machine], spent_s: float) -> dict[int, str]:
        """Blame the newest machine if the steps take longer than before it came, or than on the owner alone."""
        dealer = self.dealer
        agreed = dealer.agreed
        owner = min(machines)
        newest = [rank for rank in agreed.arrivals if rank != owner.rank][-1]
        before_s = Deal.best([each for each in machines if each.rank != newest], dealer.step).seconds()
        without_s = min(quotas.alone_s([owner], dealer.step), (before_s + agreed.earlier_waiting_s) / quotas.CLEAR)
        steps = self.stepper.worker.step - agreed.last_deal if self.stepper.method.steps_ahead else dealer.rounds[0]
        agreed.balance = balance = agreed.balance.after(max(1, steps), spent_s / without_s)
        usual_s = without_s * balance.cost / balance.steps
        agreed.waiting_s = max(0.0, usual_s - Deal.best(machines, dealer.step).seconds())
        if not balance.is_a_loss:
            return {}
        agreed.balance = Balance()
        agreed.earlier_waiting_s = math.inf
        agreed.chosen_for_s = 0.0
        self.blames_link = True
        return {newest: messages.slow_link(max(spent_s, usual_s), without_s, is_auto=dealer.chooser is not None)}

    def _choose(self, chooser: Chooser) -> None:
        dealer = self.dealer
        before_s = dealer.agreed.chosen_for_s
        now_s = Deal.best(dealer.machines, dealer.step).seconds()
        if not before_s / DRIFT < now_s < before_s * DRIFT or (len(dealer.machines) == 1 and chooser.progress.link):
            avoids_ahead = dealer.agreed.swings.were_too_large or dealer.agreed.edits_weights
            choice.choose(chooser, dealer.machines, dealer.step, are_new=not before_s, avoids_ahead=avoids_ahead)
            dealer.agreed.chosen_for_s = now_s
            dealer.chosen_for = {each.rank for each in dealer.machines}
