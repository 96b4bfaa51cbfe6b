"""Which ranks `distsgd join` has handed out, and what the other commands ask of the training.

machines/00003.json       the record of the launcher that has this rank. It rewrites it as long as it lives
machines/00003.claim-7    whoever has created the claim with the highest number has the rank
machines/00003.retired    the others no longer expect this rank
machines/00003.retire     asks that launcher to leave for good
machines/00003.idle       this machine gets no work, and its record says why
machines/stop             asks all to save at one step, and to exit
machines/fetch-LABEL      asks for the model, as the blob fetched/LABEL

The names say all that a worker needs, so it takes one request to learn them.
"""

import re
from functools import lru_cache

from distsgd.core.environment import env
from distsgd.core.files import Row
from distsgd.core.meeting.store import Store, get_json

FOLDER, STOP, FETCH, FETCHED = "machines", "stop", "fetch-", "fetched"
MOST_MACHINES = 64
BEAT_S = 1.0  # a launcher rewrites its record so often
SILENT_S = 5.0  # and counts as dead after so long without
RECORD, RETIRED, RETIRE = "json", "retired", "retire"
IDLE = "idle"


def key_of(rank: int, kind: str = RECORD) -> str:
    return f"{FOLDER}/{rank:05d}.{kind}"


@lru_cache(maxsize=8)
def _ranks_in(names: frozenset[str], kind: str) -> list[int]:
    """A training asks for these in every step."""
    found = (re.fullmatch(rf"(\d{{5}})\.{kind}", name) for name in names)
    return sorted(int(each[1]) for each in found if each)


class Seats:
    """`enough` machines may begin a training. Any thread may read this, and `refresh` raises what a `Store` does."""

    def __init__(self, store: Store, enough: int = 1) -> None:
        self.store, self.enough = store, enough
        self.names: frozenset[str] = frozenset()

    def refresh(self) -> "Seats":
        self.names = frozenset(self.store.names(FOLDER))
        return self

    def ranks(self, kind: str = RECORD) -> list[int]:
        """Return the ranks that have a key of this kind."""
        return [*_ranks_in(self.names, kind)]

    def claims(self, rank: int) -> list[int]:
        found = (re.fullmatch(rf"{rank:05d}\.claim-(\d+)", name) for name in self.names)
        return sorted(int(each[1]) for each in found if each)

    @property
    def expected(self) -> list[int]:
        """The ranks that take part, or would if nothing had failed."""
        return sorted({*self.ranks()} - {*self.ranks(RETIRED)})

    @property
    def must_stop(self) -> bool:
        return STOP in self.names

    @property
    def fetches(self) -> list[str]:
        return sorted(name.removeprefix(FETCH) for name in self.names if name.startswith(FETCH))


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
