"""How a worker joins: with the others at the start, or later with the state of a living worker."""

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field

from distsgd.core.elastic import timing
from distsgd.core.elastic.activity import Activity, Stage
from distsgd.core.elastic.connections import Peer
from distsgd.core.elastic.following import Follower
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.packing import State
from distsgd.core.elastic.rendezvous import NO_VIEW, View
from distsgd.core.elastic.replica import Replica
from distsgd.core.elastic.settings import PeerSettings, named
from distsgd.core.elastic.spool import Spool
from distsgd.core.elastic.transfer import EXTENT, STATE, BrokenTransferError, MakeRoom, Transfer, collected, opened
from distsgd.core.environment import env
from distsgd.core.files import Row
from distsgd.core.network import tls
from distsgd.core.network.streams import reason
from distsgd.errors import ConfigError, RunFailedError


def join(
    seat: PeerSettings,
    checkpoint: Callable[[], int | None],
    is_over: Callable[[], bool],
    are_enough: Callable[[int], bool] = lambda _: True,
    make_room: MakeRoom = None,
    offered: int = 0,
    check: Callable[[Row], None] = lambda _: None,
    not_before_s: float = 0.0,
    origin: int | None = None,
    follower: Follower | None = None,
) -> tuple[Membership, State | int] | None:
    """Return this worker's membership and a living worker's state, or the step of the checkpoint at which all begin.

    `checkpoint` returns the step of the newest checkpoint. If `is_over` becomes true first, this returns None.
    If no living worker has a state, `are_enough` says whether so many workers may begin without the others.
    `make_room` drops this worker's own state. It is only called once the whole of another has arrived.
    `offered` is the step of that state. If the living workers are behind it, they leave and join this worker.
    If an `origin` is given, they only do so if it is that of their own state. Otherwise this worker is refused.
    `check` gets the record of each living member, and raises an error if this worker does not fit.
    Living workers do not admit this one until `env.now()` has reached `not_before_s`.
    A `follower` catches up while this worker waits. Without one, it gets a member's full state.
    `checkpoint`, `is_over` and `are_enough` may raise `OSError` while the meeting place is away.
    All processes of the worker must call this. The first one decides.
    """
    wait = _Wait(seat, _SignsOfLife(seat), checkpoint, is_over, are_enough, offered, check, not_before_s, origin)
    wait.follower, local = follower, seat.local
    while not local.of_first(wait.has_ended()):
        membership = Replica(seat) if local.is_replica else Membership(seat)
        try:
            with follower.following(membership) if follower else nullcontext():
                start = _start_of(membership, make_room, follower) if wait.is_admitted(membership) else None
            if isinstance(start, int):
                _check_against_majority(membership, check)
            if local.all(start is not None):
                membership.reach(Stage.MEMBER)
                wait.report_start(membership, has_joined=not isinstance(start, int))
                if not isinstance(start, dict | Spool):
                    return membership, start or 0
                return membership, opened(start, local, make_room, follower.take() if follower else {})
        except BaseException:
            membership.close()
            raise
        membership.close()  # try again with a new name and new connections
    return None


def _check_against_majority(membership: Membership, check: Callable[[Row], None]) -> None:
    """Compare those who begin together. The majority is right, and in a tie the first worker."""
    members, differences = membership.view.members, {}
    for rank in members.keys() - {membership.rank}:
        entry = membership.directory.entries.get(rank)
        try:
            record = entry.record if entry else membership.settings.rendezvous.record(rank)
            if record.get("name") == members[rank]:
                check(record)
        except ConfigError as error:
            differences[rank] = error
        except OSError:  # the state that all begin with is compared too
            pass
    if differences and 2 * len(differences) + (min(members) in differences) > len(members):
        raise differences[min(differences)]


class _SignsOfLife:
    """Watches the members' records. They tell a worker that is cut off from one whose peers are all dead."""

    def __init__(self, settings: PeerSettings) -> None:
        self.settings, self.times, self.changed_s = settings, list[object](), env.now()
        self._progress, self._moved_s = list[object](), env.now()

    def dead_for_s(self, members: dict[int, str], reachable: dict[int, str]) -> float:
        """Return for how long all members have counted as dead. It is negative while one may be alive."""
        records = ((name, self.settings.rendezvous.record(rank)) for rank, name in members.items())
        times: list[object] = [record["time"] for name, record in records if record.get("name") == name]
        if times != self.times or not {*members.values()}.isdisjoint(reachable.values()):
            self.times, self.changed_s = times, env.now()
        patience_s = (
            max(2 * timing.SHORTEST_DEATH_S, timing.DEAD_AFTER * self.settings.detection_s)
            if times
            else timing.SHORTEST_DEATH_S
        )
        return env.now() - self.changed_s - patience_s

    def stuck_for_s(self, membership: Membership) -> float:
        """Return for how long the members have stood still beyond timeout_s, although they send heartbeats."""
        statuses = [membership.links.peer(name).status for name in membership.view.members.values()]
        progress = [(each.get("step"), each.get("exchanges"), each.get("pieces")) for each in statuses]
        is_busy = any(activity.uploads or activity.waits for activity in map(Activity.of, statuses))
        if progress != self._progress or is_busy or not any(statuses) or membership.progress_s > self._moved_s:
            self._progress, self._moved_s = [*progress], env.now()
        return env.now() - self._moved_s - self.settings.timeout_s


@dataclass
class _Wait:
    """A worker's wait to become a member. It may take several attempts, each with a new name."""

    settings: PeerSettings
    signs: _SignsOfLife
    checkpoint: Callable[[], int | None]
    is_over: Callable[[], bool]
    are_enough: Callable[[int], bool]
    offered: int
    check: Callable[[Row], None]
    not_before_s: float
    origin: int | None
    begun_s: float = field(default_factory=lambda: env.now())
    connected_s: float = field(default_factory=lambda: env.now())  # when it last reached all living members
    follower: Follower | None = None
    said: str = ""
    foreign: set[tuple[str, float]] = field(default_factory=set)  # the names and times of other records of its rank

    def has_ended(self) -> bool:
        try:
            return self.is_over()
        except OSError:
            return False

    def is_admitted(self, membership: Membership) -> bool:
        """Wait until this worker is a member. Return False if it must try again with a new name."""
        local, attempt_s, is_in_vain = membership.local, env.now(), False
        while True:
            news = membership.is_member, is_in_vain, membership.offered
            is_member, must_retry, membership.offered = local.of_first(news)  # often, so no wait times out
            if is_member or must_retry:
                return is_member
            if local.rank > 0:
                continue
            if membership.failure is not None:
                raise membership.failure
            if membership.outage.seconds > self.settings.timeout_s:
                raise self._timed_out(str(membership.outage.problem))
            try:
                is_in_vain = self.is_over() or not self._goes_on(membership, attempt_s)
            except OSError as error:
                membership.outage.begin(reason(error))
            if not (is_in_vain or membership.is_member):
                membership.pause()

    def report_start(self, membership: Membership, *, has_joined: bool) -> None:
        settings, members = self.settings, membership.view.members
        count = membership.count_of(members)
        if has_joined:
            settings.say(f"has joined with the state of the others, and trains with {count}")
        elif (entered := membership.entry[0]).start and entered.by not in entered.members:
            settings.say(f"goes on from its state of step {entered.start}, and the others join it")
        elif len(members) < settings.enough and (
            missing := [rank for rank in settings.expected if rank not in members]
        ):
            advice = "same secret and place" if settings.rendezvous.store.relays else "same folder, on a shared disk"
            settings.say(
                f"BEGINS WITH ONLY {count}, without {named(missing)}. All need the {advice}: {settings.rendezvous}"
            )
        elif self.said and settings.seats is None:  # otherwise the launcher says it
            settings.say(f"begins with all {len(members)} workers")

    def _goes_on(self, membership: Membership, attempt_s: float) -> bool:
        """Look at the others once, and begin with them if it is time. Return False if a new name may help."""
        settings, view, reachable, now_s = self.settings, membership.view, membership.reachable(), env.now()
        if membership.is_member:  # it has just begun with the others, so the majority's settings decide
            return True
        if self.follower is not None and self.follower.is_broken:
            return False
        directory = membership.directory
        for entry in directory.living().values():
            if entry.peer.name in view.members.values():
                self.check(entry.record)
                self._forget_origin_at_start(entry.peer)
                if now_s >= self.not_before_s and self._may_offer_to(entry.peer):
                    membership.offered = self.offered if self._shares_origin(entry.peer) else 0
        if settings.seats is not None:
            self._check_against_first(membership)
        if membership.outage.problem:  # the members could not rewrite their records
            self.signs.changed_s = self.connected_s = now_s
            return True
        dead_for_s, cut_off = self.signs.dead_for_s(view.members, reachable), directory.cut_off()
        dead_for_s = max(dead_for_s, self.signs.stuck_for_s(membership))
        if (members := view.members.keys() - {settings.rank}) and members <= {*directory.with_other_secret()}:
            raise _other_secret([settings.rank], sorted(members))
        if dead_for_s > 0 or {*view.members.values()} <= {*reachable.values()}:
            self.connected_s = now_s
        elif cut_off and now_s - self.connected_s > settings.timeout_s:
            raise self._timed_out(directory.why_cut_off(min(cut_off)))
        is_stuck = now_s - max(self.connected_s, attempt_s) > 2 * timing.DEAD_AFTER * settings.detection_s
        if (is_stuck and not cut_off) or any(each.peer.is_lost for each in cut_off.values()):
            return False
        if membership.stored.members.get(settings.rank) == membership.name and membership.is_left_out:
            return False
        self._check_rank(membership.name)
        if membership.stage is Stage.WAITING:
            self._report(view, reachable)
        ready = _connected_to_each_other(membership)
        is_whole = len(ready) >= settings.enough
        if view is NO_VIEW:
            is_time = is_whole or now_s - self.begun_s > min(timing.START_S, settings.timeout_s)
        else:
            is_time = dead_for_s > (0.0 if is_whole else settings.detection_s)
        if is_time and self.are_enough(len(ready)) and not self.is_over() and membership.refresh() is view:
            self._begin(membership, view, ready)
        return True

    def _check_against_first(self, membership: Membership) -> None:
        """Refuse this worker before anybody begins with it. The first one then waits for a machine that fits."""
        living = membership.directory.living()
        has_members = any(membership.are_members(each.peer.name) for each in living.values())
        if not has_members and (first := min(living, default=membership.rank)) < membership.rank:
            self.check(living[first].record)

    def _forget_origin_at_start(self, member: Peer) -> None:
        """Members that have not taken a step yet have nothing to lose, so this worker counts as starting with them."""
        if Activity.of(member.status).origin is not None and member.status["step"] == 0:
            self.origin = None

    def _shares_origin(self, member: Peer) -> bool:
        return self.origin in (None, Activity.of(member.status).origin)

    def _may_offer_to(self, member: Peer) -> bool:
        """A later checkpoint of another training is refused. If this worker joined, its next save would replace it."""
        if self._shares_origin(member) or not self.offered:
            return True
        if Activity.of(member.status).origin is None:
            return False
        if self.offered > (step := member.status["step"]):
            problem = f"step {self.offered} does not come from the training in {self.settings.rendezvous}"
            remedy = "delete it to join them, or stop them and start all workers together to continue from it"
            raise ConfigError("checkpoint", ..., f"{problem}, whose workers are at step {step}", remedy)
        return True

    def _check_rank(self, name: str) -> None:
        """Two processes that start together with one rank overwrite each other's records."""
        record = self.settings.rendezvous.record(self.settings.rank)
        if record.get("name", name) != name:
            self.foreign.add((record["name"], record["time"]))
            if sum(each == record["name"] for each, _ in self.foreign) > 2:
                raise self.settings.rank_is_taken(record)

    def _begin(self, membership: Membership, view: View, ready: dict[int, str]) -> None:
        if len(strangers := membership.directory.with_other_secret()) >= len(ready):  # the mistake may be here
            raise _other_secret([*ready], strangers)
        step, who = self.checkpoint(), named(sorted(ready))
        if view is NO_VIEW:
            membership.change(view, ready, f"{who} started", step or 0)
        elif step is not None:
            membership.change(view, ready, f"{who} resumed{f' from step {step}' * bool(step)}", step)
        else:
            raise RunFailedError(
                "all workers that had the current state are gone, and there is no checkpoint, so the same command "
                "starts from step 0. With checkpoint_every, a run survives this from its first average on"
            )

    def _report(self, view: View, reachable: dict[int, str]) -> None:
        settings = self.settings
        if members := [rank for rank, name in view.members.items() if reachable.get(rank) == name]:
            text = f"waits for the next average of {named(members)}, to get their state"
        elif missing := [rank for rank in settings.expected if rank not in {*reachable, settings.rank}]:
            text = f"waits for {named(missing)} at {settings.rendezvous}"
        elif (lacking := settings.enough - len(reachable) - 1) > 0:
            text = f"waits for {lacking} more of {settings.enough} machines at {settings.rendezvous}"
        else:
            return
        if text != self.said and env.now() - self.begun_s > timing.SHORT_WAIT_S:
            settings.say(text)
            self.said = text

    def _timed_out(self, problem: str) -> RunFailedError:
        return RunFailedError(
            f"after timeout_s={self.settings.timeout_s:g}, worker {self.settings.rank} still {problem}"
        )


def _other_secret(own: list[int], others: list[int]) -> ConfigError:
    problem = f"differs between {named(own)} and {named(others)}"
    return ConfigError(tls.VARIABLE, ..., problem, "export the same secret on all machines")


def _connected_to_each_other(membership: Membership) -> dict[int, str]:
    """Return this worker, and others that wait at the same view and can all hear each other."""
    ready, reachable = {membership.rank: membership.name}, membership.reachable()
    settings, entries = membership.settings, membership.directory.entries
    for rank, name in sorted(reachable.items()):
        status = membership.links.peer(name).status
        is_waiting = status["view"] <= membership.view.number and not membership.are_members(name)
        fits = settings.seats is None or _has_same_settings(settings, entries[rank].record)
        if is_waiting and fits and {*ready.values()} <= {*status["hears"]}:
            ready[rank] = name
    return ready


def _has_same_settings(own: PeerSettings, record: Row) -> bool:
    """Compare the settings that both have. An optimizer with a loaded state does not list those of its groups."""
    return all(own.compared.get(key, value) == value for key, value in record.get("compared", {}).items())


def _start_of(membership: Membership, make_room: MakeRoom, follower: Follower | None) -> State | Spool | int | None:
    """Return the `_first_state`. A replica's is empty, until the first process has `opened` its own."""
    is_replica = membership.local.is_replica
    start = None if is_replica else _first_state(membership, make_room, follower)
    outline: State | int | None = {} if isinstance(start, dict | Spool) else start
    first, is_light = membership.over_link(lambda: (outline, follower is not None and follower.is_light))
    if follower is not None:
        follower.is_light = is_light
    return first if is_replica else start


def _first_state(membership: Membership, make_room: MakeRoom, follower: Follower | None) -> State | Spool | int | None:
    """Return what a new member begins with, or None if it is excluded again or its donor fails."""
    rendezvous, own = membership.settings.rendezvous, membership.name
    if not membership.is_member and own not in membership.refresh().members.values():
        return None
    entered, outside = membership.entry
    try:  # it may have missed the view that let it in
        while entered.number > outside + 1 and own in (before := rendezvous.view(entered.number - 1)).members.values():
            entered = before
    except OSError:
        return None
    if entered.start is not None:
        return entered.start
    assert entered.by is not None

    def is_off(donor: Peer) -> bool:
        return membership.is_silent(donor) or not membership.are_members(own, donor.name)

    donor = membership.links.peer(entered.members[entered.by])
    try:
        state = collected(Transfer(membership, STATE, is_off).receive(donor.name), make_room)
    except BrokenTransferError:
        return None
    if (extent := donor.inbox.pop(EXTENT, None)) is None:  # it has left meanwhile
        return state if follower is None else None
    return state if follower is None or follower.completes(*extent) else None
