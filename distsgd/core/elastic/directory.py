"""Keeps a worker's record in the meeting place, and dials the workers whose records it finds there."""

import math

from distsgd.core.elastic.connections import Connections, Peer
from distsgd.core.elastic.endpoint import ADDRESS, PORT, Endpoint
from distsgd.core.elastic.rendezvous import View
from distsgd.core.elastic.settings import PeerSettings
from distsgd.core.environment import env
from distsgd.core.files import Row
from distsgd.core.meeting.liveness import Sighting

OPEN_A_PORT = (
    f"let one of them reach the other: open a port and set {PORT}, name its address in {ADDRESS}, "
    "or choose the network with GLOO_SOCKET_IFNAME"
)


class Entry(Sighting[Row]):
    """The latest record of another rank."""

    def __init__(self, record: Row, peer: Peer) -> None:
        super().__init__(record, is_new=True)
        self.peer, self.is_reported = peer, False
        self.rewrites = 0  # seen while it had no connection


class Directory:
    """`announce` and `connect` use the meeting place, so they may block or raise `OSError`."""

    def __init__(self, settings: PeerSettings, links: Connections, endpoint: Endpoint, every_s: float) -> None:
        self.settings, self.links, self._every_s = settings, links, every_s
        self.entries: dict[int, Entry] = {}  # replaced as a whole, so that any thread may read it
        self._due_s = 0.0
        self._written_s = -math.inf
        self._record = endpoint.announced(links.port) | {"size": settings.size, "processes": settings.local.size}
        self._record |= {"name": links.name, "compared": dict(settings.compared), "has_scaler": settings.has_scaler}

    def announce(self, step: int, **more: Row) -> None:
        if env.now() >= self._due_s:
            rendezvous, rank, local_rank = self.settings.rendezvous, self.settings.rank, self.settings.local.rank
            is_server = getattr(rendezvous.store, "is_here", False)
            rendezvous.announce(rank, local_rank, step=step, is_server=is_server, **self._record, **more)
            self._written_s = env.now()
            self._due_s = self._written_s + max(self._every_s, rendezvous.store.poll_s)  # GCS allows no more

    def hurry(self) -> None:
        """Let the next record come as soon as the place allows."""
        self._due_s = self._written_s + self.settings.rendezvous.store.poll_s

    def withdraw(self) -> None:
        rendezvous, rank = self.settings.rendezvous, self.settings.rank
        if self.settings.local.rank == 0 and rendezvous.record(rank).get("name") == self.links.name:
            rendezvous.withdraw(rank)

    def connect(self, view: View) -> None:
        if self.settings.seats is not None:
            self.settings.seats.refresh()
        for rank in sorted({*self.settings.expected, *view.members} - {self.settings.rank}):
            entry = self.entries.get(rank)
            if not (entry and entry.peer.name == view.members.get(rank) and _answers(entry.peer)):
                record = self.settings.rendezvous.record(rank, self.settings.local.rank)
                if {"name", "host", "port"} <= record.keys():
                    self._enter(rank, record, view)
        self._report()

    def living(self) -> dict[int, Entry]:
        """Return the workers that are connected, or have just been seen to rewrite their records."""
        return {rank: each for rank, each in self.entries.items() if _answers(each.peer) or self._rewrites(each, 1)}

    def cut_off(self) -> dict[int, Entry]:
        """Return the workers that live, but have had no connection to this one for a while."""
        return {rank: each for rank, each in self.entries.items() if self._rewrites(each, 4)}

    def with_other_secret(self) -> list[int]:
        """Return the workers that have refused this one because their secrets differ."""
        return [rank for rank, entry in self.cut_off().items() if entry.peer.link.refusal]

    def why_cut_off(self, rank: int) -> str:
        peer = self.entries[rank].peer
        tried = ", ".join(f"{address} ({error})" for address, error in peer.link.errors.copy().items())
        if peer.is_lost:
            return f"has lost its connection to worker {rank}"
        if peer.link.refusal:
            return f"cannot connect to worker {rank}: {peer.link.refusal}; export the same secret on all machines"
        return f"cannot connect to worker {rank}{f' at {tried}' * bool(tried)}; {OPEN_A_PORT}"

    def _rewrites(self, entry: Entry, times: int) -> bool:
        is_recent = entry.silent_s < 3 * max(self._every_s, self.settings.rendezvous.store.poll_s)
        return entry.rewrites >= times and is_recent and not _answers(entry.peer)

    def _enter(self, rank: int, record: Row, view: View) -> None:
        entry = self.entries.get(rank)
        if entry is None or entry.peer.name != record["name"]:
            if entry is not None and entry.peer.name != view.members.get(rank):
                self.links.drop(entry.peer)
            self.entries = self.entries | {rank: Entry(record, self.links.peer(record["name"]))}
            self.links.dial(record["name"], record["host"], record["port"], record.get("other_hosts", ()))
        elif entry.see(record):
            entry.rewrites = 0 if _answers(entry.peer) else entry.rewrites + 1

    def _report(self) -> None:
        for rank, entry in self.entries.items():
            link = entry.peer.link
            if entry.is_reported or entry.peer.is_lost:
                continue
            if link.is_relayed:
                entry.is_reported = True
                self.settings.say(f"reaches worker {rank} through {self.settings.rendezvous}")
            elif link.errors and self._rewrites(entry, 4):
                entry.is_reported = True
                self.settings.say(self.why_cut_off(rank))


def _answers(peer: Peer) -> bool:
    return bool(peer.status) and not peer.is_lost
