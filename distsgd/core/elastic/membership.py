"""Tracks which workers take part. A thread sends heartbeats, and proposes a view without those that are silent."""

import platform
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, TypeVar

from distsgd.core.aliases import alias
from distsgd.core.elastic.connections import Connections, Key, Peer
from distsgd.core.elastic.local_group import LocalGroup
from distsgd.core.elastic.rendezvous import NO_VIEW, Rendezvous, View
from distsgd.errors import RunFailedError

T = TypeVar("T")
LONGEST_BEAT_S = 0.5
BEATS_PER_RECORD = 4
MAJORITY_FIRST = 0.6  # those who hear most members act after this share of detection_s, so the cut-off side loses


class ExcludedError(Exception):
    """The others have gone on without this worker, so it has to join again."""


class PeerSettings(NamedTuple):
    """Where and how one worker takes part."""

    rendezvous: Rendezvous
    rank: int
    size: int  # the number of all workers
    host: str | None  # the address to listen on; None: all, and the others use this machine's name
    detection_s: float
    timeout_s: float
    local: LocalGroup = LocalGroup()

    @property
    def board(self) -> Rendezvous:  # the released name
        return self.rendezvous


class Membership:
    """One life of a worker: its name, its connections and the current view.

    Each process of the worker has one, with the same name. It is connected to its counterparts in the other workers,
    and excludes a whole worker if its counterpart is silent.
    """

    seat = alias("settings")

    def __init__(self, seat: PeerSettings) -> None:
        self.settings, self.rank, self.local = seat, seat.rank, seat.local
        self.name = seat.local.of_first(uuid.uuid4().hex)
        self.view = NO_VIEW
        self.step = self.exchanges = 0  # the worker sets these
        self.has_state = False  # only a worker with the current state may exclude others
        self.may_be_alone = False  # once excluded, the worker sees only itself instead of an `ExcludedError`
        self.on_message: Callable[[Peer, Key], None] = lambda *_: None
        self.failure: BaseException | None = None
        self.beat_s = min(LONGEST_BEAT_S, seat.detection_s / 10)
        self._names: dict[int, str] = {}  # from the records
        self._wake, self._is_closed = threading.Event(), False
        self.links = Connections(self.name, seat.host or "", self._received, self._wake.set)
        self.changed = self.links.changed
        self._thread = threading.Thread(target=self._watch, name="heartbeats", daemon=True)
        self._thread.start()

    @property
    def is_member(self) -> bool:
        return self.view.members.get(self.rank) == self.name

    @property
    def leads(self) -> bool:
        """Whether this is the first worker that is present. It writes what the training has only once."""
        return next(iter(self.view.members.values()), None) == self.name

    def are_members(self, *names: str) -> bool:
        return {*names} <= {*self.view.members.values()}

    def must_write(self, is_written: Callable[[], bool], what: str) -> bool:
        """Wait until the result is written, or this worker leads and has to write it. All its processes call this."""
        if self.local.rank == 0:
            self.wait(lambda: is_written() or (self.refresh() and self.leads) or None, what)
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
        deadline_s = time.monotonic() + self.settings.timeout_s
        with self.changed:
            while (found := find()) is None:
                if self.failure is not None:
                    raise self.failure
                if time.monotonic() > deadline_s:
                    raise RunFailedError(
                        f"worker {self.rank} waited for {what} longer than timeout_s={self.settings.timeout_s:g}; "
                        "if another worker is only slow, raise that"
                    )
                self.changed.wait(self.beat_s)
        return found

    def reachable(self) -> dict[int, str]:
        """Return the other workers that this one has heard from lately, members or not."""
        peers = {rank: self.links.peer(name) for rank, name in self._names.copy().items()}
        return {rank: peer.name for rank, peer in peers.items() if peer.status and not self.is_silent(peer, 0.5)}

    def hears_anew(self, names: Sequence[str]) -> bool:
        """Return whether one of these workers sends something within the next few heartbeats."""
        peers, asked_s = [*map(self.links.peer, names)], time.monotonic()

        def has_heard() -> bool:
            return any(peer.heard_s > asked_s and not peer.is_lost for peer in peers)

        with self.changed:
            self.changed.wait_for(lambda: has_heard() or all(peer.is_lost for peer in peers), 3 * self.beat_s)
        return has_heard()

    def waiting(self) -> dict[int, str]:
        """Return the workers that are connected to all members, and wait to be admitted."""
        view = self.view
        if len(view.members) == self.settings.size:
            return {}
        outside = {rank: name for rank, name in self.reachable().items() if rank not in view.members}
        members = {*view.members.values()}
        return {rank: name for rank, name in outside.items() if members <= {*self.links.peer(name).status["hears"]}}

    def change(self, after: View, members: dict[int, str], why: str, start: int | None = None) -> bool:
        """Propose the view that follows `after`. Return whether it was accepted."""
        is_accepted = self.settings.rendezvous.propose(View(after.number + 1, members, why, start, self.rank))
        self.refresh()
        self._wake.set()  # tell the others
        return is_accepted

    def refresh(self) -> View:
        newest = self.settings.rendezvous.newest(self.view)
        with self.changed:
            if newest.number > self.view.number:
                before, self.view = {*self.view.members.values()}, newest
                for name in {*newest.members.values()} - before - {self.name}:
                    self.links.peer(name).heard_s = time.monotonic()
                for name in before - {*newest.members.values(), self.name}:
                    self.links.drop(peer := self.links.peer(name))
                    peer.inbox.clear()
                self.changed.notify_all()
            return self.view

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._wake.set()
        self._thread.join()
        self.links.close()
        with self.changed:
            self.view = NO_VIEW
            for peer in [*self.links.peers.values()]:
                peer.inbox.clear()
            self.changed.notify_all()
        if self.local.rank == 0 and self.settings.rendezvous.record(self.rank).get("name") == self.name:
            self.settings.rendezvous.withdraw(self.rank)

    def _received(self, peer: Peer, key: Key, parts: list[Any]) -> None:
        if key == ("beat",):
            [peer.status] = parts
            if peer.status["view"] > self.view.number:
                self._wake.set()
        else:
            peer.inbox[key] = parts
            self.on_message(peer, key)
        self.changed.notify_all()

    def _watch(self) -> None:
        beats, last_s = 0, time.monotonic()
        try:
            while not self._is_closed:
                if beats % BEATS_PER_RECORD == 0:
                    self._announce()
                self._connect(self.refresh())
                self._send_beats()
                if (overslept_s := time.monotonic() - last_s - 2 * self.beat_s) > 0:  # the others are not to blame
                    for peer in [*self.links.peers.values()]:
                        peer.heard_s = min(time.monotonic(), peer.heard_s + overslept_s)
                beats, last_s = beats + 1, time.monotonic()
                self._exclude_the_silent()
                self._wake.wait(self.beat_s)
                self._wake.clear()
        except BaseException as error:  # the worker's next wait raises it
            self.failure = error

    def _announce(self) -> None:
        settings, local = self.settings, self.local
        address = {"host": settings.host or platform.node(), "port": self.links.port}
        sizes = {"size": settings.size, "processes": local.size}
        settings.rendezvous.announce(self.rank, local.rank, name=self.name, step=self.step, **address, **sizes)

    def _connect(self, view: View) -> None:
        for rank in range(self.settings.size):
            name = self._names.get(rank)
            peer = None if name is None or name != view.members.get(rank) else self.links.peer(name)
            if rank == self.rank or (peer is not None and peer.status and not peer.is_lost):  # a member that answers
                continue
            if record := self.settings.rendezvous.record(rank, self.local.rank):
                if name not in (None, record["name"], view.members.get(rank)):
                    self.links.drop(self.links.peer(str(name)))
                self._names[rank] = record["name"]
                self.links.dial(record["name"], record["host"], record["port"])

    def _send_beats(self) -> None:
        status = {"view": self.view.number, "exchanges": self.exchanges, "hears": [*self.reachable().values()]}
        for name in self._names.values():
            if self.links.peer(name).outbox.empty():
                self.links.send(name, ("beat",), [status])

    def is_silent(self, peer: Peer, share: float = 1.0) -> bool:
        """Return whether a peer is lost, or has sent nothing for this share of detection_s."""
        return peer.is_lost or time.monotonic() - peer.heard_s > share * self.settings.detection_s

    def _exclude_the_silent(self) -> None:
        view = self.view
        if not self.has_state or view.members.get(self.rank) != self.name:
            return
        others = {rank: self.links.peer(name) for rank, name in view.members.items() if rank != self.rank}
        quiet = sum(self.is_silent(peer, MAJORITY_FIRST / 2) for peer in others.values())
        share = MAJORITY_FIRST if 2 * quiet < len(view.members) else 1 - self.beat_s / self.settings.detection_s
        if gone := [rank for rank, peer in others.items() if self.is_silent(peer, share)]:
            staying = {rank: name for rank, name in view.members.items() if rank not in gone}
            self.change(view, staying, f"{named(gone)} left")


def named(ranks: Sequence[int]) -> str:
    return f"worker{'s' * (len(ranks) > 1)} {', '.join(map(str, ranks))}"
