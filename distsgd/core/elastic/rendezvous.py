"""The files through which the workers of a run with `failures.collective=continue` find each other.

team/worker-00003.json     a record: the worker's name, address and step. The worker rewrites it as long as it lives
team/worker-00003-1.json   the record of its second process, if it has several
team/view-00000012.json    who takes part. The view with the highest number counts

A worker gets a new name whenever it starts or rejoins. Anyone may propose the next view, and the file system lets only
one of them create it. So there is no coordinator whose failure could stop the run.
"""

import contextlib
import json
import os
import platform
import time
import uuid
from pathlib import Path
from typing import Any, NamedTuple

from distsgd.core.files import Row, read_json, write_json, writing

DETECTION_S = 10.0
FRESH_S = 30.0  # for readers outside the run, a worker is there if its record is younger than this
REWRITTEN_S = 3.0  # a living worker rewrites its record within this time


class View(NamedTuple):
    number: int
    members: dict[int, str]  # rank -> name, in ascending ranks
    why: str = ""
    start: int | None = None  # if set, all members begin at this checkpoint, or at 0
    by: int | None = None  # the rank that created it. It sends its state to the workers that it admits


NO_VIEW = View(-1, {})


class Rendezvous:
    def __init__(self, folder: Path) -> None:
        self.path = folder / "team"

    def announce(self, rank: int, local_rank: int = 0, **record: Any) -> None:
        self._create()
        process = {"machine": platform.node(), "pid": os.getpid(), "time": time.time()}
        write_json(self._record_file(rank, local_rank), {"rank": rank, **process, **record})

    def record(self, rank: int, local_rank: int = 0) -> Row:
        return read_json(self._record_file(rank, local_rank)) or {}

    def withdraw(self, rank: int) -> None:
        for file in (*self.path.glob(f"worker-{rank:05d}-*.json"), self._record_file(rank, 0)):
            file.unlink(missing_ok=True)

    def newest(self, known: View = NO_VIEW) -> View:
        """Return the current view. Passing an earlier one saves reading it again."""
        number = known.number
        with contextlib.suppress(OSError), os.scandir(self.path) as entries:  # this also refreshes NFS's cache
            if known is NO_VIEW:
                number = max((int(each.name[5:-5]) for each in entries if each.name.startswith("view-")), default=-1)
        while self._view_file(number + 1).exists():
            number += 1
        return known if number == known.number else self.view(number)

    def view(self, number: int) -> View:
        found = json.loads(self._view_file(number).read_bytes())
        members = {int(rank): name for rank, name in found["members"].items()}
        return View(number, members, found["why"], found["start"], found.get("by"))

    def propose(self, view: View) -> bool:
        """Create a view, unless another worker has just used its number. Return whether it was created."""
        self._create()  # a lone worker may be faster than its first record
        draft = self.path / f".draft-{uuid.uuid4().hex}"
        write_json(draft, view._replace(members=dict(sorted(view.members.items())))._asdict() | {"time": time.time()})
        try:
            with contextlib.suppress(FileExistsError):
                os.link(draft, self._view_file(view.number))
            return draft.stat().st_nlink == 2  # on NFS, the answer to `link` may be lost
        finally:
            draft.unlink()

    def present(self) -> list[int]:
        """Return the ranks that take part and whose records are fresh."""
        records = {rank: (name, self.record(rank)) for rank, name in self.newest().members.items()}
        return [rank for rank, (name, record) in records.items() if record.get("name") == name and is_fresh(record)]

    def is_alive(self) -> bool:
        """Return whether any worker takes part. This may take seconds, because it trusts no other machine's clock."""
        if self.present():
            return True
        before = {rank: self.record(rank) for rank in self.newest().members}
        if all(record.get("machine") in (None, platform.node()) for record in before.values()):
            return False
        time.sleep(REWRITTEN_S)
        return any(self.record(rank) not in (record, {}) for rank, record in before.items())

    write_card, card = announce, record  # the released names

    def _create(self) -> None:
        with writing(self.path):
            self.path.mkdir(parents=True, exist_ok=True)

    def _record_file(self, rank: int, local_rank: int) -> Path:
        return self.path / f"worker-{rank:05d}{f'-{local_rank}' * bool(local_rank)}.json"

    def _view_file(self, number: int) -> Path:
        return self.path / f"view-{number:08d}.json"


def is_fresh(card: Row) -> bool:
    """Return whether a worker's record is young, and its process not known to be dead."""
    if card.get("machine") == platform.node() and not Path(f"/proc/{card['pid']}").exists():
        return False
    return bool(time.time() - card.get("time", 0) < FRESH_S)
