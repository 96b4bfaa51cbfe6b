"""Tracks which workers take part. One thread sends heartbeats, and another talks to the meeting place.

The place decides who leaves and who joins. While it is away, a majority may still leave workers out. Names are never
used twice, so the members agree on that by passing on all names that are gone.
"""

import contextlib
from collections.abc import Callable, Collection, Sequence
from typing import Any, TypeVar

from distsgd.core.aliases import alias
from distsgd.core.elastic.activity import Activity
from distsgd.core.elastic.connections import Connections, Key, Peer
from distsgd.core.elastic.directory import Directory
from distsgd.core.elastic.endpoint import PORT, endpoint
from distsgd.core.elastic.outage import Outage
from distsgd.core.elastic.rendezvous import NO_VIEW, View
from distsgd.core.elastic.settings import PeerSettings as PeerSettings
from distsgd.core.elastic.settings import named as named
from distsgd.core.environment import env
from distsgd.core.network.streams import reason
from distsgd.errors import ConfigError, RunFailedError

T = TypeVar("T")
LONGEST_BEAT_S = 0.5
BEATS_PER_RECORD = 4
MAJORITY_FIRST = 0.6  # those who hear most members act after this share of detection_s, so the cut-off side loses
MOST_EXCUSES = 3  # a slow place has one outage after the other, which would hide a dead worker forever
CLOSING_S = 3.0  # the longest wait for the place to remove this worker's record
LONG_WAIT_S = 20.0  # a worker reports such a wait, and then each that is twice as long


class ExcludedError(Exception):
    """The others have gone on without this worker, so it has to join again."""


class Membership:
    """One life of a worker: its name, its connections and the current view.

    Each process of the worker has one, with the same name. It is connected to its counterparts in the other workers,
    and excludes a whole worker if its counterpart is silent.
    """

    seat = alias("settings")

    def __init__(self, seat: PeerSettings) -> None:
        self.settings, self.rank, self.local = seat, seat.rank, seat.local
        self.name = seat.local.of_first(env.new_name())
        self.view = NO_VIEW
        self.step = self.exchanges = 0  # the worker sets these
        self.has_state = False  # only a worker with the current state may exclude others
        self.pieces_received = 0  # of states. The others wait for as long as this grows
        self.activity = Activity()
        self.drops_stuck = True  # a run that needs all its workers clears this
        self.has_nan = False  # in the weights that it would hand over
        self.may_be_alone = False  # once excluded, the worker sees only itself instead of an `ExcludedError`
        self.on_message: Callable[[Peer, Key], None] = lambda *_: None
        self.failure: BaseException | None = None
        self.beat_s = min(LONGEST_BEAT_S, seat.detection_s / 10)
        self.offered: int | None = None  # the step of a waiting worker's state, once it knows that it fits
        self.is_ending = False  # others are now expected to leave
        self.stored, self.outage = NO_VIEW, Outage(seat)  # `view` is the stored one without those who are gone
        self.entry = NO_VIEW, -1  # the first view seen with this worker, and the number of the last one without it
        self._gone: dict[str, str] = {}  # name -> why
        self._suspects: set[str] = set()  # only the heartbeats' thread knows whether this process was frozen
        self._beat_now, self._look_now, self._is_closed = env.event(), env.event(), False
        self._long_wait_s, self._slow_beat_s = LONG_WAIT_S, 0.0
        self._progress_s = float("-inf")  # when it last had a reason to wait on, such as a state that keeps arriving
        self._waited_s = float("-inf")  # when it last waited for another worker
        self._woke_s = float("-inf")  # when this process last came out of a freeze
        self._stuck: set[str] = set()  # members that send heartbeats, but have let this one wait for timeout_s
        store = seat.rendezvous.store
        own, relay = endpoint(seat.host, store), store.relay if store.relays else None
        try:
            self.links = Connections(
                self.name, own.listens.host, self._received, self._wake, own.listens.port, relay, seat.size - 1
            )
        except OSError as error:
            if not own.listens.port:
                raise
            raise ConfigError(PORT, own.listens.port, reason(error), "give each worker a free port") from None
        self.changed = self.links.changed
        self.directory = Directory(seat, self.links, own, (BEATS_PER_RECORD - 0.5) * self.beat_s)
        self._beater = env.spawn(self._guarded, self._keep_beating, name="heartbeats")
        self._looker = env.spawn(self._guarded, self._keep_looking, name="meeting place")

    @property
    def is_member(self) -> bool:
        return self.view.members.get(self.rank) == self.name

    @property
    def is_left_out(self) -> bool:
        return self.name in self._gone

    @property
    def leads(self) -> bool:
        """Whether this is the first worker that is present. It writes what the training has only once."""
        return next(iter(self.view.members.values()), None) == self.name

    def are_members(self, *names: str) -> bool:
        return {*names} <= {*self.view.members.values()}

    def must_write(self, is_written: Callable[[], bool], what: str) -> bool:
        """Wait until the result is written, or this worker leads and has to write it. All its processes call this."""
        self.is_ending, begun_s = True, env.now()
        while self.local.rank == 0 and not (is_written() or (self.refresh() and self.leads)):
            self._check_wait(env.now() - begun_s, what)
            self.pause()
        return self.local.of_first(not is_written())

    def current(self) -> View:
        """Return the view, which includes this worker."""
        if (view := self.view).members.get(self.rank) != self.name:
            if self.may_be_alone:
                return view._replace(members={self.rank: self.name})
            raise ExcludedError
        return view

    def wait(self, find: Callable[[], T | None], what: str) -> T:
        """Call `find` whenever something has changed, until it returns a value."""
        begun_s = env.now()
        with self.changed:
            while (found := find()) is None:
                self._check_wait(env.now() - begun_s, what)
                self.changed.wait(self.beat_s)
        return found

    def beat_soon(self) -> None:
        self._beat_now.set()

    def pause(self) -> None:
        """Wait until it is worth looking at the meeting place again."""
        view, poll_s = self.view, self.settings.rendezvous.store.poll_s
        with self.changed:
            if poll_s:
                self.changed.wait_for(lambda: self.view is not view, poll_s)
            else:
                self.changed.wait(self.beat_s)

    def reachable(self) -> dict[int, str]:
        """Return the other workers that this one has heard from lately, members or not."""
        peers = {rank: entry.peer for rank, entry in self.directory.entries.items()}
        return {rank: peer.name for rank, peer in peers.items() if peer.status and not self.is_silent(peer, 0.5)}

    def hears_anew(self, names: Sequence[str]) -> bool:
        """Return whether one of these workers sends something within the next few heartbeats."""
        peers, asked_s = [*map(self.links.peer, names)], env.now()

        def has_heard() -> bool:
            return any(peer.heard_s > asked_s and not peer.is_lost for peer in peers)

        with self.changed:
            self.changed.wait_for(lambda: has_heard() or all(peer.is_lost for peer in peers), 3 * self.beat_s)
        return has_heard()

    def waiting(self) -> dict[int, str]:
        """Return the workers that are connected to all members, and wait to be admitted."""
        view = self.view
        if len(view.members) == self.settings.size or self.outage.problem:
            return {}
        outside = {rank: name for rank, name in self.reachable().items() if rank not in view.members}
        members = {*view.members.values()}
        ready = {rank: name for rank, name in outside.items() if self.links.peer(name).status["offered"] is not None}
        return {rank: name for rank, name in ready.items() if members <= {*self.links.peer(name).status["hears"]}}

    def is_silent(self, peer: Peer, share: float = 1.0) -> bool:
        """Return whether a peer is lost, or has sent nothing for this share of detection_s."""
        return peer.is_lost or env.now() - peer.heard_s > share * self.settings.detection_s

    def change(self, after: View, members: dict[int, str], why: str, start: int | None = None) -> bool:
        """Propose the view that follows `after`. Return whether it was accepted."""
        view = View(after.number + 1, dict(sorted(members.items())), why, start, self.rank)
        try:
            is_accepted = self.settings.rendezvous.propose(view)
        except OSError as error:
            self.outage.begin(reason(error))
            if start is None:  # it may have been stored after all, but the new members will get no state
                self.leave_out({*members.values()} - {*after.members.values()}, "could not join")
            return False
        if is_accepted:
            self.adopt(view)
        else:
            self.refresh()
        return is_accepted

    def leave_out(self, names: Collection[str], why: str = "left") -> None:
        """Go on without these workers at once. The other members and the meeting place learn of it afterwards."""
        with self.changed:
            for name in {*names} - {*self._gone}:
                self._gone[name] = why
                self.links.drop(self.links.peer(name))
            self._update()

    def adopt(self, view: View, instead_of: View | None = None) -> None:
        """Take a stored view if it is newer. It may also replace one of its number, if the place was emptied."""
        with self.changed:
            if not self._is_closed and (view.number > self.stored.number or self.stored is instead_of):
                if self.entry[0] is NO_VIEW and self.name in view.members.values():
                    self.entry = view, self.stored.number
                self.stored = view
                self._update()

    def refresh(self) -> View:
        """Return the newest view, or the known one while the meeting place is away."""
        self._succeeds(self._read_view)
        with self.changed:  # another thread may be in the middle of adopting it
            return self.view

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._wake()
        self.links.close()
        for thread in {self._beater, self._looker} - {env.current_thread()}:
            thread.join(CLOSING_S)
        with self.changed:
            self.view = NO_VIEW
            for peer in [*self.links.peers.values()]:
                peer.inbox.clear()
            self.changed.notify_all()

    def _update(self) -> None:
        view, before = self.stored, self.view.members
        if gone := {rank: self._gone[name] for rank, name in view.members.items() if name in self._gone}:
            members = {rank: name for rank, name in view.members.items() if rank not in gone}
            view = View(view.number, members, f"{named([*gone])} {max(gone.values())}")
        if view == self.view or self._is_closed:
            return
        if self.has_state and self.is_member and view.members != before and not self.is_ending:
            if self.name in view.members.values():
                self.settings.say_soon(
                    f"trains on with {len(view.members)} of {self.settings.size} workers: {view.why}"
                )
            else:
                why = f" ({view.why if self.name in self._gone else self.stored.why})"
                why = " (the others could not hear it)" if why == f" (worker {self.rank} left)" else why
                why *= view.number <= self.view.number + 1  # a later view has another cause
                self.settings.say_soon(f"was left out at step {self.step}{why}, and joins again")
        self.view = view
        for name in {*view.members.values()} - {*before.values(), self.name}:
            self.links.peer(name).heard_s = env.now()
        for name in {*before.values()} - {*view.members.values()}:
            self._gone.setdefault(name, "left")
            self.links.drop(peer := self.links.peer(name))
            peer.inbox.clear()
        self._slow_beat_s = 0.0
        self.changed.notify_all()
        self._wake()

    def _check_wait(self, waited_s: float, what: str) -> None:
        if self.failure is not None:
            raise self.failure
        self._waited_s = env.now()
        for rank, name in self.view.members.items() if self.is_ending and self.is_member else ():
            if (step := self.links.peer(name).status.get("step", 0)) > self.step:
                problem = f"worker {self.rank} ends at step {self.step}, but worker {rank} has gone on to step {step}"
                raise RunFailedError(f"{problem}; give all workers the same number of steps")
        if min(waited_s, env.now() - self._progress_s) > self.settings.timeout_s and not self._drops_stuck():
            remedy = (
                f"it {self.outage.problem}" if self.outage.problem else "if another worker is only slow, raise that"
            )
            raise RunFailedError(
                f"worker {self.rank} waited for {what} longer than timeout_s={self.settings.timeout_s:g}; {remedy}. "
                f"It is at step {self.step}{self._others()}"
            )
        if waited_s > self._long_wait_s:
            self._long_wait_s *= 2
            self.settings.say_soon(f"has waited {waited_s:.0f} s for {what} at step {self.step}{self._others()}")

    def _drops_stuck(self) -> bool:
        """Have the members left out that neither wait nor are ahead. Return whether there are new ones.

        The meeting place learns of it first. If this worker hung up, a stuck one might be quicker to leave it out.
        """
        peers = {rank: self.links.peer(name) for rank, name in self.view.members.items() if name not in self._stuck}
        busy = {rank: peer for rank, peer in peers.items() if peer.status and not Activity.of(peer.status).waits}
        stuck = {rank: peer.name for rank, peer in busy.items() if peer.status["step"] <= self.step}
        if not (stuck and self.drops_stuck and self.has_state):
            return False
        self._stuck, self._progress_s = self._stuck | {*stuck.values()}, env.now()
        self.settings.say_soon(f"leaves out {named([*stuck])} after waiting for timeout_s={self.settings.timeout_s:g}")
        return True

    def _others(self) -> str:
        """Describe the few members who are furthest behind."""
        entries = {rank: each for rank, each in self.directory.entries.items() if self.are_members(each.peer.name)}
        steps = {rank: -1 if self.is_silent(e.peer) else e.peer.status.get("step", -1) for rank, e in entries.items()}
        return "".join(
            f"; worker {rank} on {entries[rank].record.get('machine')} is {'silent' if step < 0 else f'at step {step}'}"
            for rank, step in sorted(steps.items(), key=lambda each: each[1])[:3]
        )

    def _wake(self) -> None:
        self._beat_now.set()
        self._look_now.set()

    def _guarded(self, task: Callable[[], None]) -> None:
        try:
            task()
        except BaseException as error:  # the worker's next wait raises it
            self.failure = error

    # -- heartbeats. They never wait for the meeting place -----------------------------------------------------------

    def _received(self, peer: Peer, key: Key, parts: list[Any]) -> None:
        peer.excuses = 0
        if key == ("beat",):
            if not peer.status:
                self._beat_now.set()  # the others wait to learn whom this worker hears
            if parts[0]["pieces"] > peer.status.get("pieces", 0) or Activity.of(parts[0]).uploads:
                self._progress_s = env.now()
            peer.status, newer = parts
            if self.are_members(peer.name):
                self.adopt(View.of(newer) if newer else NO_VIEW)
                for name, why in peer.status["gone"].items():
                    self.leave_out([name], why)
            elif peer.status["view"] > self.view.number:
                self._look_now.set()
        else:
            peer.inbox[key] = parts
            self.on_message(peer, key)
        self.changed.notify_all()

    def _keep_beating(self) -> None:
        last_s = env.now()
        while not self._is_closed:
            self._send_beats()
            passed_s, last_s = env.now() - last_s, env.now()
            if (overslept_s := passed_s - 2 * self.beat_s) > 0:  # the others are not to blame
                for peer in [*self.links.peers.values()]:
                    peer.heard_s = min(last_s, peer.heard_s + overslept_s)
            if overslept_s > MAJORITY_FIRST / 2 * self.settings.detection_s:
                self._woke_s = last_s
            self.outage.tick(min(passed_s, self.beat_s))
            self._suspects = silent = self._silent()
            if silent and not self.outage.problem:
                self._look_now.set()
            elif silent and self._may_go_on_without(silent):
                self.leave_out(silent)
            self._beat_now.wait(self.beat_s)
            self._beat_now.clear()

    def _send_beats(self) -> None:
        stored, poll_s = self.stored, self.settings.rendezvous.store.poll_s
        status: dict[str, Any] = {
            "view": stored.number,
            "exchanges": self.exchanges,
            "hears": [*self.reachable().values()],
        }
        status["gone"] = {name: self._gone[name] for name in stored.members.values() if name in self._gone}
        status |= {"step": self.step, "offered": self.offered, "pieces": self.pieces_received}
        status["activity"] = vars(self.activity) | {"waits": env.now() - self._waited_s < 4 * max(self.beat_s, poll_s)}
        if are_all_due := env.now() >= self._slow_beat_s:  # a bucket charges for each
            self._slow_beat_s = env.now() + min(poll_s, self.settings.detection_s / 10)
        for peer in [*self.links.peers.values()]:
            is_known = peer.is_dialled or peer.sockets
            if is_known and not peer.is_lost and peer.outbox.empty() and (are_all_due or not peer.link.is_relayed):
                newer = stored._asdict() if peer.status.get("view", -1) < stored.number else None
                self.links.send(peer.name, ("beat",), [status, newer])

    def _silent(self) -> set[str]:
        """Return the members that this worker would leave out."""
        names = {*self.view.members.values()}
        if not self.has_state or self.name not in names:
            return set()
        others = [*map(self.links.peer, names - {self.name})]
        quiet = sum(self.is_silent(peer, MAJORITY_FIRST / 2) for peer in others)
        share = MAJORITY_FIRST if 2 * quiet < len(names) else 1 - self.beat_s / self.settings.detection_s
        return {peer.name for peer in others if self.is_silent(peer, share) or peer.name in self._stuck}

    def _may_go_on_without(self, silent: set[str]) -> bool:
        """Without the place, that takes a majority. Half will do if the rest have hung up, or ran the server."""
        others = [self.links.peer(name) for name in self.view.members.values() if name != self.name]
        direct = [peer for peer in others if not (peer.link.is_relayed or self.is_silent(peer, MAJORITY_FIRST / 2))]
        alive = silent & {name for peer in direct for name in peer.status.get("hears", ())}
        earlier = (self.links.peer(name) for rank, name in self.view.members.items() if rank < self.rank)
        if any(p.name in alive and env.now() - p.heard_s < 1.5 * self.settings.detection_s for p in earlier):
            return False  # only their link has failed. If each left out the other, the rest would split
        if 2 * (heard := 1 + len(direct)) != len(others) + 1:
            return 2 * heard > len(others) + 1
        servers = {each.peer.name for each in self.directory.entries.values() if each.record.get("is_server")}
        return bool(servers & silent) or sum(peer.is_lost and not peer.link.is_relayed for peer in others) == heard

    # -- the meeting place -------------------------------------------------------------------------------------------

    def _keep_looking(self) -> None:
        tasks = self._read_view, lambda: self.directory.announce(self.step), lambda: self.directory.connect(self.view)
        while not self._is_closed:
            if all([self._succeeds(task) for task in tasks if not self._is_closed]):  # noqa: C419
                for peer in [*self.links.peers.values()] if self.outage.problem else ():
                    if peer.link.is_relayed and peer.excuses < MOST_EXCUSES:  # it could not be heard
                        peer.heard_s, peer.excuses = env.now(), peer.excuses + 1
                if self._succeeds(self._store_who_left):
                    self.outage.end()
            self._look_now.wait(max(self.beat_s, self.settings.rendezvous.store.poll_s))
            self._look_now.clear()
        with contextlib.suppress(OSError):
            self.directory.withdraw()

    def _succeeds(self, task: Callable[[], None]) -> bool:
        try:
            task()
        except OSError as error:
            if not self._is_closed:
                self.outage.begin(reason(error))
            return False
        return True

    def _read_view(self) -> None:
        known, found = self.stored, self.settings.rendezvous.newest()
        if found.number < known.number:  # the place was emptied, or its server has restarted
            self.settings.rendezvous.propose(known)
        elif found != known:
            self.adopt(found, instead_of=known)

    def _store_who_left(self) -> None:
        with self.changed:
            view, stored, silent = self.view, self.stored, self._suspects & self._silent()
        staying = {rank: name for rank, name in view.members.items() if name not in silent}
        head_start_s = MAJORITY_FIRST / 2 * self.settings.detection_s
        if 2 * len(staying) < len(view.members) and self.outage.was_within(head_start_s):
            return  # a majority may have trained on, and gets time to store that
        if 2 * len(staying) <= len(view.members) and env.now() - self._woke_s < head_start_s:
            return  # so may half, while this process was frozen with its server
        if self.has_state and self.name in staying.values() and staying != stored.members and not self._is_closed:
            why = f"{named([rank for rank in stored.members if rank not in staying])} left" if silent else view.why
            if self.settings.rendezvous.propose(view := View(view.number + 1, staying, why, None, self.rank)):
                self.adopt(view)
            self._look_now.set()
