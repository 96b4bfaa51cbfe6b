"""The first machine's side of a step: it gives the order, limits its waits, and closes the step."""

import math
from collections.abc import Collection, Sequence
from functools import partial
from typing import Any, NamedTuple

from distsgd.core.elastic.packing import State
from distsgd.core.elastic.patience import Patience
from distsgd.core.environment import env
from distsgd.own_loop.ranks.together import say
from distsgd.split_batch.checks.checker import checking_deal
from distsgd.split_batch.checks.probes import Probe
from distsgd.split_batch.dealer import Dealer
from distsgd.split_batch.led.accounts import LEAST_BETWEEN_STEPS_S, Accounts
from distsgd.split_batch.led.advice import HandoverAdvice
from distsgd.split_batch.led.crew import Crew, CrewMember
from distsgd.split_batch.led.messages import Closing, Order, OrderKind
from distsgd.split_batch.led.outbox import Outbox
from distsgd.split_batch.led.planner import Planner
from distsgd.split_batch.quotas import Deal, Machine, Step


class Forecast(NamedTuple):
    """What a deal should take, in seconds."""

    alone_s: float = 0.0  # on this machine
    own_s: float = 0.0  # for this machine's quota
    step_s: float = 0.0
    link_s: float = 0.0

    @property
    def saving_s(self) -> float:
        return max(0.0, self.alone_s - self.step_s)

    @property
    def between_steps_s(self) -> float:
        """The longest wait for machines that are not there yet. It is what they would save in one step."""
        return max(min(self.saving_s + 2 * self.link_s, self.alone_s), LEAST_BETWEEN_STEPS_S)


class FirstMachine:
    """The leader during one of its lives. Only its first process has one."""

    def __init__(self, dealer: Dealer, outbox: Outbox, accounts: Accounts) -> None:
        self.dealer = dealer
        self.outbox = outbox
        self.accounts = accounts
        self.crew = Crew(dealer, outbox, accounts)
        self._membership = outbox.membership
        self._worker = dealer.stepper.worker
        self._planner = Planner()
        self._forecast = Forecast()
        self._savings_s: dict[int, float] = {}  # that each added machine of the running step should bring
        self._late: list[str] = []
        self._was_timed = False
        self._advice = HandoverAdvice(partial(say, dealer.stepper))

    @property
    def _own(self) -> Machine:
        own = self.dealer.own
        return own if own.whole_s else own._replace(whole_s=1.0, cut_s=1.0)

    @property
    def _step(self) -> Step:
        return self.dealer.safe(self.dealer.step._replace(turns=1))

    def machines(self, members: Collection[CrewMember]) -> list[Machine]:
        own = self._own
        return [own, *(each.machine(own) for each in members)]

    # -- before the step -----------------------------------------------------------------------------------------------

    def gather(self, known: Collection[int]) -> None:
        """Give those that have ended the last step with this machine a moment to begin the next one."""
        crew = self.crew
        step = self._worker.step
        self._advice.begin_step(env.now(), self.dealer.machines)
        self._end_patience()
        crew.update(known)
        team = self._membership.team or ()
        near = [each for each in crew.members.values() if each.peer.name in team or each.has_computed(step - 1)]
        near = [each for each in near if crew.may_work(each) and not crew.is_proving(each)]
        self._membership.use_team(team[:1] or [self._membership.name], Patience())
        if self.dealer.alone_s and any(each.step < step for each in near):
            self._wait_for(near)
        self._was_timed |= self.dealer.speed.is_settled
        reports = {rank: each.report for rank, each in crew.members.items() if each.report}
        marked = {
            rank: each if crew.members[rank].step == step else each._replace(mark=0) for rank, each in reports.items()
        }
        self.dealer.learn({self._worker.rank: self.dealer.report()} | marked)
        crew.judge(self.dealer.own if self._was_timed else self.dealer.own._replace(whole_s=0.0))
        self.dealer.plan_proof(self.machines(crew.members.values()))

    def _wait_for(self, members: Sequence[CrewMember]) -> None:
        step = self._worker.step
        forecast = self._forecast_of(Deal.best(self.machines(members), self.dealer.step), members)
        begun_s = env.now()
        with self._membership.changed:
            awaited = [each for each in members if each.step < step]
            self._membership.changed.wait_for(
                lambda: all(each.step == step or each.peer.is_lost for each in awaited), forecast.between_steps_s
            )
            missing = [each for each in awaited if each.step < step]
        self.accounts.charge([each.rank for each in missing or awaited], env.now() - begun_s)

    def must_meet(self) -> bool:
        """Return whether the machines go on in lockstep. "auto" needs that to measure a new link."""
        dealer = self.dealer
        members = self.crew.members.values()
        if len(self._membership.view.members) == 1 or not (self._membership.is_member and dealer.may_be_led):
            return True
        new = [each for each in members if each.rank not in dealer.chosen_for] if dealer.chooser else []
        starved = [each for each in new if self.crew.is_starved(each)]
        ready = [each for each in self.crew.usable() if each.step == self._worker.step]
        are_all_there = len({*starved, *ready}) + 1 == len(self._membership.view.members)  # also none that must leave
        return bool(new) and are_all_there and self._was_timed

    def meet(self, details: dict[str, Any]) -> Order:
        """A script may have read ahead by the last deal. So the others count as members of it, without samples."""
        dealer = self.dealer
        agreed = dealer.agreed
        agreed.checks.is_running = False
        agreed.chosen_for_s = 0.0
        agreed.deal = checking_deal(self.machines(self.crew.members.values()), self._step, is_free=False)
        self.crew.members = {}
        self.end_leading()
        return self._send(OrderKind.MEET, details)

    def end_leading(self) -> None:
        """Let all members share the sums again."""
        self.dealer.agreed.is_led = False
        self._membership.use_team(None, Patience())

    def assign(self, details: dict[str, Any]) -> Order:
        """Divide the step among those that are on time, and tell all."""
        dealer = self.dealer
        agreed = dealer.agreed
        step = self._worker.step
        usable = self.crew.usable()
        checked = self.crew.begin_checks()
        agreed.checks.is_running = bool(checked)
        ready = [each for each in usable if each.step == step] if self.dealer.alone_s and not checked else []
        if not self._was_timed and Deal.best(self.machines(ready), self._step).step.grain:
            ready = []  # only whole batches show what cutting them costs
        dealer.machines = machines = self.machines(ready)
        dealer.name_whole_batches(machines)
        if checked:
            deal = checking_deal(self.machines(self.crew.members.values()), self._step, dealer.options.is_free)
            agreed.deal = deal._replace(machines=deal.machines[:1])
        else:
            agreed.deal = self._planner.deal(machines, self._step, dealer.speed.round_steps)
        team = [each for each in ready if each.rank in agreed.deal.ranks]
        names = [self._membership.name, *(each.peer.name for each in team)]
        self._membership.use_team(names, self._patience_for(agreed.deal, team))
        is_usual = len(ready) == len(self.crew.members) and not checked
        resting = [rank for rank, each in self.crew.members.items() if not self.crew.may_work(each)]
        details = details | {"team": names, "checked": checked, "resting": resting, "is_usual": is_usual}
        return self._send(OrderKind.WORK, details)

    def _send(self, kind: OrderKind, details: dict[str, Any]) -> Order:
        order = Order(kind, self._worker.step, details | {"agreed": self.dealer.agreed.state_dict()})
        self.outbox.order(order)
        return order

    def _forecast_of(self, deal: Deal, members: Sequence[CrewMember]) -> Forecast:
        machines = self.machines([each for each in members if each.rank in deal.ranks])
        own = machines[0]
        own_s = deal.quotas()[own.rank] * self.dealer.alone_s * (own.cut_s / own.whole_s if deal.step.grain else 1)
        return Forecast(self.dealer.alone_s, own_s, deal.seconds(machines), max(each.link_s for each in members))

    def _patience_for(self, deal: Deal, team: Sequence[CrewMember]) -> Patience:
        self._late = []
        self._savings_s = {}
        if not team:
            return Patience()
        options = self.dealer.options
        self._forecast = forecast = self._forecast_of(deal, team)
        for member in team:
            others = self.machines([each for each in team if each is not member])
            self._savings_s[member.rank] = Deal.best(others, self._step).seconds() - forecast.step_s
        if not self.dealer.repeats_exactly:
            return Patience()
        loader_s = (self.dealer.speed.round_steps - 1) * forecast.alone_s
        expected_s = forecast.step_s - forecast.own_s + 2 * forecast.link_s + loader_s
        redo_s = forecast.alone_s - forecast.own_s * options.is_free
        seconds = self.accounts.patience_s(self._savings_s, expected_s, redo_s, repeats=not options.is_free)
        return Patience(seconds, partial(self._give_up, self._worker.step))

    def _give_up(self, step: int) -> None:
        self._late = self.outbox.end_team(step)

    # -- inside it -----------------------------------------------------------------------------------------------------

    def go_on_alone(self, present: Collection[int], keeps_work: bool) -> None:
        """Note that only these machines have delivered. Unless it `keeps_work`, this one begins the step again."""
        members = self.crew.members
        late = [rank for rank, each in members.items() if each.peer.name in self._late]
        late = late or [rank for rank in self._savings_s if rank not in present]
        lost_s = self._membership.patience.waited_s(env.now()) + self._forecast.own_s * (not keeps_work)
        self.accounts.note_miss(late, lost_s)
        self._savings_s = {}
        self._membership.use_team(self._membership.team, Patience())
        self.outbox.end_team(self._worker.step)

    def lone_deal(self) -> Deal:
        return self._planner.deal([self._own], self._step, 1)

    def close(self, closing: Closing, gradient: State) -> None:
        """Those that have not shared the whole step get its gradient."""
        membership = self._membership
        step = self._worker.step
        forecast = self._forecast
        if self.dealer.agreed.checks.is_running:
            self.crew.note_probe(self.dealer.checker.probe)
            self.dealer.checker.probe = Probe()
        if self._savings_s:
            waited_s = max(0.0, membership.patience.waited_s(env.now()) - (forecast.step_s - forecast.own_s))
            self.accounts.note_help(self._savings_s, forecast.alone_s - forecast.step_s, waited_s)
        peers = self.outbox.peers()
        lacking = {rank: each.name for rank, each in peers.items() if not membership.works_with(each.name)}
        begun_s = env.now()
        pieces = self.outbox.add_tensors(lacking.values(), gradient)
        self.accounts.charge_copy(lacking, env.now() - begun_s)
        for peer in peers.values():
            details = closing._replace(pieces=pieces.get(peer.name, []))._asdict()
            self.outbox.order(Order(OrderKind.CLOSE, step, details), peer)
        self._advice.end_step(env.now())
        seconds = forecast.between_steps_s if self._savings_s else math.inf
        membership.use_team(membership.team, Patience(seconds, partial(self._give_up, step)))

    def _end_patience(self) -> None:
        """Charge the waits since the last step, as for the mean of BatchNorm's statistics."""
        self.accounts.charge(self._savings_s, self._membership.patience.waited_s(env.now()))
        self._savings_s = {}
