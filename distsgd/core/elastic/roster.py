"""What one life of a worker knows of who takes part.

The meeting place decides who leaves and who joins. While it is away, a majority may still leave workers out. Names are
never used twice, so the members agree on that by passing on all names that are gone.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any

from distsgd.core.elastic import timing
from distsgd.core.elastic.activity import Activity, Stage
from distsgd.core.elastic.connections import Connections, Key, Peer
from distsgd.core.elastic.directory import Directory
from distsgd.core.elastic.endpoint import PORT, endpoint
from distsgd.core.elastic.hanging import STOOD_STILL
from distsgd.core.elastic.outage import Outage
from distsgd.core.elastic.rendezvous import NO_VIEW, View
from distsgd.core.elastic.settings import PeerSettings, named
from distsgd.core.environment import env
from distsgd.core.network.streams import reason
from distsgd.core.variables import where_script_is
from distsgd.errors import ConfigError

OFFERS = "offers"  # in a worker's notes; see `last_step`


class Roster:
    """It starts no thread. `changed` guards it, and is notified of each message and each new view."""

    def __init__(self, settings: PeerSettings) -> None:
        self.settings, self.rank, self.local = settings, settings.rank, settings.local
        self.name = settings.local.of_first(env.new_name())
        self.beat_s = min(timing.LONGEST_BEAT_S, settings.detection_s / 10)
        self.stored = self.view = NO_VIEW  # the view is the stored one without those who are gone
        self.entry = NO_VIEW, -1  # the first view seen with this worker, and the number of the last one without it
        self.gone: dict[str, str] = {}  # name -> why
        self.stuck: set[str] = set()  # members that send heartbeats, but have let this one wait for timeout_s
        self.why_stuck = "left"
        self.team: Sequence[str] | None = None  # if only some members share the sums: their names, the leader's first
        self.has_ended = False  # the leader has ended the training, so it is no news that members leave
        self.outage = Outage(settings)
        self.activity = Activity()
        self.step = self.exchanges = 0  # the worker sets these
        self.offered: int | None = None  # the step of a waiting worker's state, once it knows that it fits
        self.pieces_received = 0  # of states. The others wait for as long as this grows
        self.waited_s = float("-inf")  # when it last waited for another worker
        self.progress_s = float("-inf")  # when it last had a reason to wait on, such as a state that keeps arriving
        self.notes: dict[str, Any] = {}  # what the worker's heartbeats tell the others beside its status
        self.passed: dict[str, int] = {}  # the last point at which it could have stopped, by kind
        self.report: dict[str, Any] = {}  # for `distsgd status`. It goes into the record
        self.beat_now, self.look_now = env.event(), env.event()

    def connect(self, received: Callable[[Peer, Key, list[Any]], None]) -> None:
        """Open this worker's port."""
        settings, store = self.settings, self.settings.rendezvous.store
        own, relay = endpoint(settings.host, store), store.relay if store.relays else None
        others = max(settings.enough, len(settings.expected)) - 1
        try:
            self.links = Connections(self.name, own.listens.host, received, self.wake, own.listens.port, relay, others)
        except OSError as error:
            if not own.listens.port:
                raise
            raise ConfigError(PORT, own.listens.port, reason(error), "give each worker a free port") from None
        self.changed = self.links.changed
        self.directory = Directory(settings, self.links, own, (timing.BEATS_PER_RECORD - 0.5) * self.beat_s)

    @property
    def stage(self) -> Stage:
        return Stage(self.activity.stage)

    def reach(self, stage: Stage) -> None:
        """Go on to a stage, unless this life is already past it."""
        with self.changed:
            self.activity.stage = max(self.activity.stage, stage)

    @property
    def has_state(self) -> bool:
        """Only a worker with the current state may exclude others."""
        return self.stage in (Stage.MEMBER, Stage.ENDING)

    @property
    def is_member(self) -> bool:
        return self.view.members.get(self.rank) == self.name

    @property
    def is_left_out(self) -> bool:
        return self.name in self.gone

    @property
    def leads(self) -> bool:
        """Whether this is the first worker that is present. It writes what the training has only once."""
        return next(iter(self.view.members.values()), None) == self.name

    @property
    def misses_nobody(self) -> bool:
        return all(rank in self.view.members for rank in self.settings.expected)

    @property
    def has_any_scaler(self) -> bool:
        """Whether some worker has a GradScaler, so that a mean gradient may overflow."""
        records = [each.record for each in self.directory.entries.values()]
        return self.settings.has_scaler or any(each.get("has_scaler") for each in records)

    def count_of(self, members: Collection[int]) -> str:
        return f"{len(members)} of {len({*members, *self.settings.expected})} workers"

    def notes_of(self, name: str) -> dict[str, Any]:
        return dict(self.links.peer(name).status.get("notes", {}))

    def note(self, key: str, value: Any) -> None:
        with self.changed:
            self.notes = self.notes | {key: value}  # another thread may be sending the old ones

    def offer(self, kind: str, point: int | None = None) -> None:
        """Offer to stop at a point, by default the next one. Only the first offer of each kind counts."""
        with self.changed:
            if kind not in (offers := self.notes.get(OFFERS, {})):
                self.note(OFFERS, offers | {kind: self.passed.get(kind, -1) + 1 if point is None else point})
                self.beat_now.set()

    def are_members(self, *names: str) -> bool:
        return {*names} <= {*self.view.members.values()}

    def is_silent(self, peer: Peer, share: float = 1.0) -> bool:
        """Return whether a peer is lost, or has sent nothing for this share of detection_s."""
        return peer.is_lost or env.now() - peer.heard_s > share * self.settings.detection_s

    def reachable(self) -> dict[int, str]:
        """Return the other workers that this one has heard from lately, members or not."""
        peers = {rank: entry.peer for rank, entry in self.directory.entries.items()}
        return {rank: peer.name for rank, peer in peers.items() if peer.status and not self.is_silent(peer, 0.5)}

    def waiting(self) -> dict[int, str]:
        """Return the workers that are connected to all members, and wait to be admitted."""
        view = self.view
        if self.misses_nobody or self.outage.problem:
            return {}
        outside = {rank: name for rank, name in self.reachable().items() if rank not in view.members}
        members = {*view.members.values()}

        def is_ready(status: dict[str, Any]) -> bool:
            return status["offered"] is not None and members <= {*status["hears"]}

        return {rank: name for rank, name in outside.items() if is_ready(self.links.peer(name).status)}

    def leave_out(self, names: Collection[str], why: str = "left") -> None:
        """Go on without these workers at once. The other members and the meeting place learn of it afterwards."""
        with self.changed:
            for name in {*names} - {*self.gone}:
                self.gone[name] = why
                self.links.drop(self.links.peer(name))
            self._update()

    def adopt(self, view: View, instead_of: View | None = None) -> None:
        """Take a stored view if it is newer. It may also replace one of its number, if the place was emptied."""
        with self.changed:
            if self.stage < Stage.LEFT and (view.number > self.stored.number or self.stored is instead_of):
                if self.entry[0] is NO_VIEW and self.name in view.members.values():
                    self.entry = view, self.stored.number
                self.stored = view
                self._update()

    def wake(self) -> None:
        self.beat_now.set()
        self.look_now.set()

    def _update(self) -> None:
        view, before = self.stored, self.view.members
        if gone := {rank: self.gone[name] for rank, name in view.members.items() if name in self.gone}:
            members = {rank: name for rank, name in view.members.items() if rank not in gone}
            view = View(view.number, members, f"{named([*gone])} {max(gone.values())}")
        if view == self.view or self.stage is Stage.LEFT:
            return
        if self.stage is Stage.MEMBER and view.members != before and not self.has_ended:
            self._report(view)
        self.view = view
        for name in {*view.members.values()} - {*before.values(), self.name}:
            self.links.peer(name).heard_s = env.now()
        for name in {*before.values()} - {*view.members.values()}:
            self.gone.setdefault(name, "left")
            self.links.drop(peer := self.links.peer(name))
            peer.inbox.clear()
        self.reach(Stage.EXCLUDED if self.is_left_out else Stage.RECEIVING if self.is_member else Stage.WAITING)
        self.changed.notify_all()
        self.wake()

    def _report(self, view: View) -> None:
        if self.name in view.members.values():
            self.settings.say_soon(f"trains on with {self.count_of(view.members)}: {view.why}")
            return
        why = f" ({view.why if self.is_left_out else self.stored.why})"
        why = " (the others could not hear it)" if why == f" (worker {self.rank} left)" else why
        why *= view.number <= self.view.number + 1  # a later view has another cause
        self.settings.say_soon(f"was left out at step {self.step}{why}, and joins again")
        if STOOD_STILL in why and self.settings.seats:
            self.settings.say_soon(f"stands here:\n{where_script_is()}")
