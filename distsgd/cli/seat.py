"""Takes a rank for this machine and keeps it. `core/elastic/seats.py` lists the keys.

Ranks are interchangeable, because any worker's state stands for all. So a new machine takes the lowest that is free.
"""

import contextlib
import platform
from pathlib import Path

from distsgd.core.elastic import seats
from distsgd.core.elastic.seats import Seats, key_of
from distsgd.core.environment import env
from distsgd.core.files import Row, read_json, write_json
from distsgd.core.meeting.store import Store, as_json, get_json
from distsgd.errors import ConfigError

BEAT_S, SILENT_S = 1.0, 5.0  # a launcher rewrites its record so often, and counts as dead after so long without


def living(store: Store, is_quick: bool = False) -> dict[int, Row]:
    """Return the records of the launchers that are seen to rewrite them. This takes seconds if one has died.

    If it `is_quick`, a record also counts if its time is close to this machine's.
    """
    records = {rank: get_json(store, key_of(rank)) for rank in Seats(store).refresh().ranks()}
    doubtful = {rank for rank, record in records.items() if record and not record.get("has_ended")}
    found, deadline_s = {}, env.now() + SILENT_S + store.poll_s
    for rank in [*doubtful] if is_quick else ():
        if isinstance(time_s := records[rank].get("time"), float) and abs(env.unix_time() - time_s) < SILENT_S:
            found[rank] = records[rank]
    while doubtful - {*found} and env.now() < deadline_s:
        env.sleep(max(BEAT_S / 4, store.poll_s))
        now = {rank: get_json(store, key_of(rank)) for rank in doubtful - {*found}}
        found |= {rank: record for rank, record in now.items() if record != records[rank]}
    return {rank: record for rank, record in found.items() if not record.get("has_ended")}


class Seat:
    """Methods raise `OSError` as a `Store` does. `file` remembers the rank, so that a restart needs no wait."""

    def __init__(self, store: Store, file: Path) -> None:
        self.store, self.file, self.seats = store, file, Seats(store)
        kept = read_json(file) or {}
        self.rank, self._claim, self._token = kept.get("rank", -1), kept.get("claim", 0), kept.get("token", "")

    def take(self) -> None:
        self.seats.refresh()
        if self.rank < 0 or not self._holds():
            self._take_free()
        for kind in (seats.RETIRED, seats.RETIRE):
            self.store.delete(key_of(self.rank, kind))
        self.announce({"state": "starting"})
        self.seats.refresh()

    def is_kept(self) -> bool:
        """Return False if another machine has taken this rank, while this one was away."""
        return self.seats.refresh().claims(self.rank)[-1:] == [self._claim] or self._holds()

    @property
    def must_retire(self) -> bool:
        return self.rank in self.seats.ranks(seats.RETIRE)

    def announce(self, about: Row) -> None:
        self.store.put(key_of(self.rank), as_json({"machine": platform.node(), "time": env.unix_time(), **about}))

    def retire(self) -> None:
        self.store.put(key_of(self.rank, seats.RETIRED), b"")

    def _holds(self) -> bool:
        """Claim the rank again, in case the place has lost its values."""
        is_newest = max(self.seats.claims(self.rank), default=0) <= self._claim
        return is_newest and self.store.create(key_of(self.rank, f"claim-{self._claim}"), self._token.encode())

    def _take_free(self) -> None:
        """A claim that was made while this machine looked is newer than it knows, so its own then fails."""
        claims = {rank: self.seats.claims(rank) for rank in range(seats.MOST_MACHINES)}
        if any(numbers and rank not in self.seats.ranks() for rank, numbers in claims.items()):
            env.sleep(2 * BEAT_S)  # its record comes next
        taken, self._token = living(self.store), env.new_name()
        for self.rank in (rank for rank in claims if rank not in taken):
            self._claim = max(claims[self.rank], default=0) + 1
            if self.store.create(key_of(self.rank, f"claim-{self._claim}"), self._token.encode()):
                self.announce({"state": "starting"})
                write_json(self.file, {"rank": self.rank, "claim": self._claim, "token": self._token})
                with contextlib.suppress(OSError):
                    for older in claims[self.rank][:-1]:
                        self.store.delete(key_of(self.rank, f"claim-{older}"))
                return
        problem = f"already has {seats.MOST_MACHINES} machines, which is the limit"
        raise ConfigError("PLACE", self.store, problem, "retire one with distsgd stop --machine")
