"""What the first machine knows of the added ones, and whom it sends away."""

import math
import shutil
import tempfile
from collections.abc import Collection

from distsgd.core.elastic.activity import Activity
from distsgd.core.elastic.connections import Peer
from distsgd.core.environment import env
from distsgd.own_loop.auto.facts import model_bytes
from distsgd.split_batch import messages, quotas
from distsgd.split_batch.checks.probes import Probe
from distsgd.split_batch.dealer import Dealer, Report
from distsgd.split_batch.led.accounts import Accounts
from distsgd.split_batch.led.messages import AT_CLOSE, REPORT, Dismissal, StepStatus
from distsgd.split_batch.led.outbox import Outbox
from distsgd.split_batch.quotas import Machine

USUAL_GRADIENTS = 8  # a backlog may always hold so many, and
MOST_OF_DISK = 0.25  # of the room in the temporary folder
MOST_STEPS_BEHIND = 1000
MOST_JOINING_STEPS = 50
JOINING_PART = 0.04  # of the steps that are left
STARVED_STEPS = 3  # a link is too slow if a machine stays so far behind for STARVED_S, although it only waits
STARVED_S = 3.0


class CrewMember:
    """One life of an added machine."""

    def __init__(self, rank: int, peer: Peer, step: int) -> None:
        self.rank = rank
        self.peer = peer
        self.joined_at = step
        self.checked_step: int | None = None  # whose result is still to come
        self.starved_since_s = math.inf
        self.doubts = 0  # see `StepStatus`

    @property
    def status(self) -> StepStatus | None:
        found = self.peer.inbox.get((REPORT,))
        return StepStatus(*found[0]) if found else None

    @property
    def report(self) -> Report | None:
        return Report.of(status.report) if (status := self.status) else None

    @property
    def step(self) -> int:
        """The last that it has begun."""
        return status.step if (status := self.status) else self.joined_at - 1

    @property
    def link_s(self) -> float:
        return status.link_s if (status := self.status) else 0.0

    def has_computed(self, step: int) -> bool:
        return self.peer.inbox.get((AT_CLOSE,)) == [step]

    def machine(self, first: Machine) -> Machine:
        """A pass that trains nothing leaves out the loader. So until it has worked, it counts as no faster."""
        if not (report := self.report) or not report.whole_s:
            return first._replace(rank=self.rank)
        least_s = 0.0 if report.has_worked else first.whole_s
        times = max(report.whole_s, least_s), max(report.cut_s, least_s)
        return Machine(self.rank, int(report.processes), int(report.batch_size), *times)


class Crew:
    """The added machines that get this one's orders."""

    def __init__(self, dealer: Dealer, outbox: Outbox, accounts: Accounts) -> None:
        self.dealer = dealer
        self.outbox = outbox
        self.accounts = accounts
        self.members: dict[int, CrewMember] = {}  # by rank
        self._worker = dealer.stepper.worker
        self._usual_bytes = USUAL_GRADIENTS * model_bytes(self._worker)
        self._probes: dict[int, Probe] = {}  # this machine's, by step

    def update(self, known: Collection[int]) -> None:
        """Note who has come and gone. Those that are `known` need no check, because lockstep has done that."""
        agreed = self.dealer.agreed
        step = self._worker.step
        self.outbox.drop_backlogs_of_absent()
        peers = self.outbox.peers()
        stayed = {rank: each for rank, each in self.members.items() if each.peer is peers.get(rank)}
        self.members = {rank: stayed.get(rank) or CrewMember(rank, peer, step) for rank, peer in peers.items()}
        self.dealer.chosen_for &= {*stayed, *known}
        agreed.arrivals = [self._worker.rank, *self.members]
        agreed.checks.follow(self.members, [rank for rank in peers if rank not in {*stayed, *known}], step)
        if not (self.dealer.settings.check and self.dealer.has_probes):
            agreed.checks.doubts = {}

    def usable(self) -> list[CrewMember]:
        """Return those that may get samples, once they are on time."""
        doubts = self.dealer.agreed.checks.doubts
        return [each for each in self._timed() if str(each.rank) not in doubts and not self.is_proving(each)]

    def _timed(self) -> list[CrewMember]:
        return [each for each in self.members.values() if self.may_work(each) and each.report and each.report.whole_s]

    def is_proving(self, member: CrewMember) -> bool:
        return member.rank == self.dealer.agreed.proofs.prover

    def may_work(self, member: CrewMember) -> bool:
        return self.accounts.may_work(member.rank, self.dealer.alone_s)

    def begin_checks(self) -> list[int]:
        """Return the ranks that must repeat this step's first pass."""
        doubts = self.dealer.agreed.checks.doubts
        due = [each for each in self.members.values() if str(each.rank) in doubts and each.checked_step is None]
        due = [each for each in due if not self.is_proving(each)]
        for each in due:
            each.checked_step = self._worker.step
        return [each.rank for each in due]

    def note_probe(self, probe: Probe) -> None:
        awaited = {each.checked_step for each in self.members.values()}
        self._probes = {step: each for step, each in self._probes.items() if step in awaited}
        self._probes[self._worker.step] = probe

    def is_starved(self, member: CrewMember) -> bool:
        is_behind = member.step < self._worker.step - STARVED_STEPS
        is_starving = is_behind and Activity.of(member.peer.status).waits
        member.starved_since_s = min(member.starved_since_s, env.now()) if is_starving else math.inf
        return env.now() - member.starved_since_s > STARVED_S

    def judge(self, first: Machine) -> None:
        """Send away those that compute something else, cannot keep up, or cannot help."""
        alone_s = self.dealer.alone_s
        for member in [*self.members.values()]:
            if why := self.dealer.why_alone:
                self._dismiss(member, Dismissal.COSTLY, why)
            else:
                self._judge_check(member)
        for member in self.members.values():
            self._note_doubts(member)
        self._judge_weights()
        for member in [*self.members.values()]:
            self._judge_backlog(member, alone_s)
        if first.whole_s:
            self._judge_speeds(first)
        if (rank := self.accounts.most_costly(self.members, alone_s)) is not None:
            step_s = alone_s + max(self.accounts[rank].cost_s, 0.0)
            why = Dismissal.BEHIND if self.accounts[rank].is_resting else Dismissal.COSTLY
            self._dismiss(self.members[rank], why, messages.slow_link(step_s, alone_s, self._is_auto))
        self._drop_hanging()

    @property
    def _joining_steps(self) -> float:
        """What the copies for a new machine may cost this one, before that has worked."""
        return min(MOST_JOINING_STEPS, 1 + JOINING_PART * (self.dealer.total - self._worker.step))

    @property
    def _is_auto(self) -> bool:
        return self.dealer.chooser is not None

    def _note_doubts(self, member: CrewMember) -> None:
        if (status := member.status) and status.doubts > member.doubts and member.checked_step is None:
            member.doubts = status.doubts
            if self.dealer.settings.check and self.dealer.has_probes:
                self.dealer.agreed.checks.doubts.setdefault(str(member.rank), [])

    def _judge_check(self, member: CrewMember) -> None:
        if (status := member.status) is None or status.checked_step != member.checked_step:
            return
        member.checked_step = None
        probes = {
            self._worker.rank: self._probes.get(status.checked_step, Probe()),
            member.rank: Probe.of(status.probe),
        }
        if problem := self.dealer.agreed.checks.judge(probes, only=member.rank).get(member.rank):
            self.dealer.note_wrong(member.rank)
            self._dismiss(member, Dismissal.WRONG, problem)

    def _judge_weights(self) -> None:
        statuses = {rank: each.status for rank, each in self.members.items()}
        samples = {rank: each.weights for rank, each in statuses.items() if each and each.step == self._worker.step}
        if samples and self.dealer.settings.check:
            drift = self.dealer.checker.drift
            drift.note({self._worker.rank: drift.sample()} | samples)
            for rank in drift.problems():
                self._dismiss(self.members[rank], Dismissal.DRIFTED)

    def _judge_backlog(self, member: CrewMember, alone_s: float) -> None:
        account = self.accounts[member.rank]
        is_starved = self.is_starved(member)
        is_far = member.step < self._worker.step - MOST_STEPS_BEHIND
        nbytes = self.outbox.backlog_of(member.peer.name).nbytes
        is_long = nbytes > self._usual_bytes
        is_full = is_far or (is_long and nbytes > MOST_OF_DISK * shutil.disk_usage(tempfile.gettempdir()).free)
        is_judged = not self._is_auto or member.rank in self.dealer.chosen_for
        if is_starved and is_judged and (is_long or member.link_s > alone_s > 0):
            self._dismiss(member, Dismissal.COSTLY, messages.CANNOT_FOLLOW)
        elif is_full or (account.is_joining and account.joining_s > alone_s * self._joining_steps > 0):
            self._dismiss(member, Dismissal.BEHIND)

    def _judge_speeds(self, first: Machine) -> None:
        """A slow machine needs long for its checks, so this does not wait for them."""
        machines = [first, *(each.machine(first) for each in self._timed())]
        for rank, why in quotas.useless(machines, self.dealer.step, first.rank).items():
            if (report := self.members[rank].report) and report.is_settled:
                self._dismiss(self.members[rank], Dismissal.SLOW, why)

    def _drop_hanging(self) -> None:
        """Nobody waits for such a machine, but it should show where it stands, and come back if it can."""
        membership = self.outbox.membership
        others = {rank: membership.links.peer(name) for rank, name in membership.view.members.items()}
        behind = {
            rank: peer for rank, peer in others.items() if peer.status.get("step", math.inf) < membership.step - 1
        }
        membership.drop_hanging({rank: peer for rank, peer in behind.items() if not Activity.of(peer.status).waits})

    def _dismiss(self, member: CrewMember, why: Dismissal, text: str = "") -> None:
        self.outbox.dismiss(member.peer, self._worker.step, why, text)
        self.accounts[member.rank].rest()
        self.dealer.agreed.checks.doubts.pop(str(member.rank), None)
        del self.members[member.rank]
