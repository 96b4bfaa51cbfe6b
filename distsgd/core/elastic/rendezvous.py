"""What the workers of a training that survives failures keep in their meeting place.

team/worker-00003.json     a record: the worker's name, address and step. The worker rewrites it as long as it lives
team/worker-00003-1.json   the record of its second process, if it has several
team/view-00000012.json    who takes part. The view with the highest number counts. Old ones are deleted

A worker gets a new name whenever it starts or rejoins. Anyone may propose the next view, and the place lets only one
of them create it. So there is no coordinator whose failure could stop the run.
"""

import contextlib
import os
import platform
import re
import zlib
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from distsgd.core.elastic import timing
from distsgd.core.environment import env
from distsgd.core.files import Row
from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.liveness import rewritten
from distsgd.core.meeting.store import Store, as_json, get_json

KEPT_VIEWS = 100
VIEW = re.compile(r"view-(\d{8})\.json")


class View(NamedTuple):
    number: int
    members: dict[int, str]  # rank -> name, in ascending ranks
    why: str = ""
    start: int | None = None  # if set, all members begin at this checkpoint, or at 0
    by: int | None = None  # the rank that created it. It sends its state to the workers that it admits

    @property
    def label(self) -> int:
        """Tells views apart. While the meeting place is away, members leave although the number stays."""
        return self.number << 32 | zlib.crc32("".join(self.members.values()).encode())

    @classmethod
    def of(cls, row: Row) -> "View":
        members = {int(rank): name for rank, name in row["members"].items()}
        return cls(row["number"], members, row["why"], row["start"], row.get("by"))


NO_VIEW = View(-1, {})


class Rendezvous:
    """`folder` is a path on this machine, or a folder inside `store`. Methods raise `OSError` as a `Store` does."""

    def __init__(self, folder: Path | str, store: Store | None = None) -> None:
        self.store: Store = store or Folder(Path(folder))
        self._team = PurePosixPath(folder if store else "") / "team"
        self.path = self.store.path / self._team if isinstance(self.store, Folder) else Path(self._team)
        self._damaged: set[int] = set()

    def __str__(self) -> str:
        return str(self.store)

    def announce(self, rank: int, local_rank: int = 0, **record: Any) -> None:
        process = {"machine": platform.node(), "pids": _pid_space(), "pid": os.getpid(), "time": env.unix_time()}
        self.store.put(self._record_key(rank, local_rank), as_json({"rank": rank, **process, **record}))

    def record(self, rank: int, local_rank: int = 0) -> Row:
        return get_json(self.store, self._record_key(rank, local_rank))

    def withdraw(self, rank: int) -> None:
        """Remove a worker's records, if the place allows it. That only lets the others go on sooner."""
        with contextlib.suppress(OSError):
            for name in sorted(self.store.names(str(self._team))):
                if name.startswith(f"worker-{rank:05d}"):
                    self.store.delete(f"{self._team}/{name}")

    def newest(self, known: View = NO_VIEW) -> View:
        """Return the current view. Passing an earlier one saves reading it again."""
        number = max(self._numbers(), default=-1)
        return known if number <= known.number else self.view(number)

    def view(self, number: int) -> View:
        """A view that was damaged, as by a power failure, has the members of the one before."""
        if number < 0:
            return NO_VIEW
        key, deadline_s = self._view_key(number), env.now() + timing.HALF_WRITTEN_S
        while "members" not in (found := get_json(self.store, key)):
            if self.store.get(key) is None:
                raise FileNotFoundError(f"{key} is gone")
            if number in self._damaged or env.now() > deadline_s:
                self._damaged.add(number)
                with contextlib.suppress(FileNotFoundError):
                    return View(number, self.view(number - 1).members)
                return View(number, {})
            env.sleep(timing.HALF_WRITTEN_S / 20)
        return View.of(found | {"number": number})

    def propose(self, view: View) -> bool:
        """Create a view, unless another worker has just used its number. Return whether it was created."""
        content = view._replace(members=dict(sorted(view.members.items())))._asdict() | {"time": env.unix_time()}
        if not self.store.create(self._view_key(view.number), as_json(content)):
            return False
        oldest = max(numbers := self._numbers(), default=0) - KEPT_VIEWS + 1
        with contextlib.suppress(OSError):
            for number in sorted(each for each in numbers if each < oldest)[:2]:
                self.store.delete(self._view_key(number))
        return view.number >= oldest  # or its number was only free because that view had been deleted

    def records_of_members(self) -> dict[int, Row]:
        """For readers outside the training. It is empty if the place cannot be read, as for another user."""
        with contextlib.suppress(OSError):
            found = {rank: (name, self.record(rank)) for rank, name in self.newest().members.items()}
            return {rank: record for rank, (name, record) in found.items() if record.get("name") == name}
        return {}

    def present(self) -> list[int]:
        """Return the ranks that take part and whose records are fresh."""
        return [rank for rank, record in self.records_of_members().items() if is_fresh(record)]

    def is_alive(self) -> bool:
        """Return whether any worker takes part. This may take seconds, because it trusts no other machine's clock."""
        before = self.records_of_members()
        if any(map(is_fresh, before.values())):
            return True
        if all(map(_is_here, before.values())):
            return False
        return bool(self.living_members(before))

    def living_members(self, before: dict[int, Row] | None = None) -> list[Row]:
        """Return the records of some members that are seen to rewrite them. This may take seconds."""
        known = self.records_of_members() if before is None else before

        def changed() -> list[Row]:
            return [record for rank, record in self.records_of_members().items() if record != known.get(rank)]

        poll_s = max(timing.LONGEST_BEAT_S, self.store.poll_s)
        return (rewritten(changed, [], timing.REWRITTEN_S, poll_s) if known else None) or []

    def _numbers(self) -> list[int]:
        return [int(each[1]) for each in map(VIEW.fullmatch, self.store.names(str(self._team))) if each]

    def _record_key(self, rank: int, local_rank: int) -> str:
        return f"{self._team}/worker-{rank:05d}{f'-{local_rank}' * bool(local_rank)}.json"

    def _view_key(self, number: int) -> str:
        return f"{self._team}/view-{number:08d}.json"


def is_fresh(card: Row) -> bool:
    """Return whether a worker's record is young, and its process not known to be dead."""
    return not is_dead(card) and bool(env.unix_time() - card.get("time", 0) < timing.FRESH_S)


def is_dead(record: Row) -> bool:
    """Return whether a record's process was on this machine, and has ended."""
    if not _is_here(record):
        return False
    try:
        os.kill(record["pid"], 0)  # this sends nothing
    except PermissionError:  # it lives, and belongs to another user
        return False
    except ProcessLookupError, OverflowError, TypeError:
        return True
    return False


def _is_here(record: Row) -> bool:
    return record.get("machine") == platform.node() and record.get("pids") in (None, _pid_space())


def _pid_space() -> str | None:
    """Cloned machines and containers may have the same name, but their pids mean nothing to each other."""
    with contextlib.suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text()[:8] + str(Path("/proc/self/ns/pid").readlink())
    return None
