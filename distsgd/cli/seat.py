"""Takes a rank for this machine and keeps it. `core/elastic/seats.py` lists the keys.

Ranks are interchangeable, because any worker's state stands for all. So a new machine takes the lowest that is free.
"""

import contextlib
import platform
import re
from functools import partial
from pathlib import Path

from distsgd.core.elastic import seats
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.elastic.seats import BEAT_S, Seats, key_of, living
from distsgd.core.environment import env
from distsgd.core.files import Row, read_json, write_json
from distsgd.core.meeting.liveness import rewritten
from distsgd.core.meeting.store import Store, as_json, get_json
from distsgd.errors import ConfigError


def last_training(store: Store) -> str:
    found = (re.fullmatch(r"training-(\d+)", name) for name in store.names(""))
    return f"training-{max((int(each[1]) for each in found if each), default=0)}"


def stamped(about: Row) -> Row:
    """Return a launcher's record."""
    return {"machine": platform.node(), "time": env.unix_time(), **about}


class Seat:
    """A machine's rank. `file` remembers it for the next start. Methods raise `OSError` as a `Store` does."""

    def __init__(self, store: Store, file: Path) -> None:
        self.store, self.file, self.seats = store, file, Seats(store)
        kept = read_json(file) or {}
        self.rank, self._claim, self._token = kept.get("rank", -1), kept.get("claim", 0), kept.get("token", "")

    def take(self) -> None:
        self.seats.refresh()
        if not self._take_back():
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
        self.store.put(key_of(self.rank), as_json(stamped(about) | {"claim": self._claim}))

    def retire(self) -> None:
        self.store.put(key_of(self.rank, seats.RETIRED), b"")

    def mark_idle(self, is_idle: bool) -> None:
        """The others list the keys with each beat, so they notice this without reading every record."""
        is_marked = self.rank in self.seats.ranks(seats.IDLE)
        if is_idle and not is_marked:
            self.store.put(key_of(self.rank, seats.IDLE), b"")
        elif is_marked and not is_idle:
            self.store.delete(key_of(self.rank, seats.IDLE))

    def _holds(self) -> bool:
        """Claim the rank again, in case the place has lost its values."""
        is_newest = max(self.seats.claims(self.rank), default=0) <= self._claim
        return is_newest and self.store.create(key_of(self.rank, f"claim-{self._claim}"), self._token.encode())

    def _take_back(self) -> bool:
        """The file may be a copy of another machine's. So the rank must be silent, and only one can renew its claim."""
        if self.rank < 0 or max(self.seats.claims(self.rank), default=0) > self._claim:
            return False
        read = partial(get_json, self.store, key_of(self.rank))
        poll_s = max(BEAT_S / 4, self.store.poll_s)
        if (record := read()) and not record.get("has_ended") and rewritten(read, record, seats.SILENT_S, poll_s):
            return False
        return self._claim_after(self.rank, [*self.seats.claims(self.rank)[:-1], self._claim])

    def _claim_after(self, rank: int, claims: list[int]) -> bool:
        claim = max(claims, default=0) + 1
        token = env.new_name()
        if not self.store.create(key_of(rank, f"claim-{claim}"), token.encode()):
            return False
        self.rank = rank
        self._claim = claim
        self._token = token
        self.announce({"state": "starting"})
        with contextlib.suppress(OSError):
            write_json(self.file, {"rank": rank, "claim": claim, "token": token})
            for older in claims[:-1]:
                self.store.delete(key_of(rank, f"claim-{older}"))
        return True

    def _take_free(self) -> None:
        """A claim that was made while this machine looked is newer than it knows, so its own then fails."""
        self.seats.refresh()
        claims = {rank: self.seats.claims(rank) for rank in range(seats.MOST_MACHINES)}
        if any(each and get_json(self.store, key_of(rank)).get("claim") != each[-1] for rank, each in claims.items()):
            env.sleep(2 * BEAT_S)  # its record comes next
        rendezvous = Rendezvous(last_training(self.store), self.store)
        before = rendezvous.records_of_members()
        taken = {*living(self.store)}
        taken |= {rank for rank, each in rendezvous.records_of_members().items() if each != before.get(rank)}  # orphans
        if any(self._claim_after(rank, numbers) for rank, numbers in claims.items() if rank not in taken):
            return
        problem = f"already has {seats.MOST_MACHINES} machines, which is the limit"
        raise ConfigError("PLACE", self.store, problem, "retire one with distsgd stop --machine")
