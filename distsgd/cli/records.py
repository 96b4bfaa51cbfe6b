"""Keeps a launcher's record up to date, in the meeting place and in its folder, and reads those of the others."""

import contextlib
import math
from pathlib import Path

from distsgd.cli import entering, screen
from distsgd.cli.own_folder import RECORD, record_in
from distsgd.cli.seat import Seat, stamped
from distsgd.cli.terminal import say
from distsgd.core.elastic.seats import BEAT_S, IDLE, RETIRED, key_of
from distsgd.core.environment import env
from distsgd.core.files import Row, overwrite_json
from distsgd.core.joined import Outcome
from distsgd.core.meeting.store import get_json

LOOK_S = 30.0  # between two looks at the others. The closing summary needs their records even if the place is gone
STILL_S = 5.0  # between two looks, while an added machine takes no step
ENDING_S = 3.0  # the longest wait for their last records


class Records:
    """A launcher's record and its copies of the others'. The launcher sets `report` and `own`, and a thread `beat`s."""

    def __init__(self, seat: Seat, folder: Path, run: Row) -> None:
        self.seat = seat
        self.folder = folder
        self.run = run
        self.report: Row = {}  # the command's
        self.own: Row = {"restarts": 0}  # the launcher's
        self.others: dict[int, Row] = {}
        self.has_lost_rank = False
        last = record_in(folder)
        self._earlier: Row = last.get("totals", {}) if last.get("rank") == seat.rank else {}
        self._has_stepped = False
        self._look_at_s = 0.0
        self._compared: set[str] = set()  # the members' names, which change with each of their starts
        self._said: set[str] = set()
        self._met_in: int | None = None  # the number of the training
        self._why_idle: str | None = None  # this machine's last reason, which its final report may lack
        self._idle: set[int] = set()  # the other ranks whose reasons have been said
        self._retired = {*seat.seats.ranks(RETIRED)}

    @property
    def record(self) -> Row:
        about = {"totals": screen.added_up(self._earlier, self.report), "is_stopping": self.seat.seats.must_stop}
        if self._why_idle and self.report.get("state") == Outcome.FINISHED and not self.report.get("idle"):
            about["idle"] = self._why_idle
        return stamped({"state": Outcome.STARTING} | self.report | self.own | about)

    @property
    def hangs_after_end(self) -> bool:
        """Whether the training has finished without this machine, because its script stood still."""
        finished = [each for each in self.others.values() if each.get("state") == Outcome.FINISHED]
        is_named = any(isinstance(ranks := each.get("hanging"), list) and self.seat.rank in ranks for each in finished)
        return is_named and self.report.get("state") == Outcome.TRAINING

    def begin_attempt(self) -> None:
        self._earlier = self.record["totals"]
        self.report = {}
        self.own = {key: value for key, value in self.own.items() if key != "state"}

    def beat(self) -> None:
        if (report := self.report).get("state") != Outcome.FINISHED:
            self._why_idle = report.get("idle")
        self._keep(self.record)
        with contextlib.suppress(OSError):  # the training reports a place that is away
            self.has_lost_rank = self.has_lost_rank or not self.seat.is_kept()
            if not self.has_lost_rank:
                self.seat.announce(self.record)
                self.seat.mark_idle(bool(self._why_idle))
                self._look(self.report)
                self._say_who_is_idle()
                self._say_who_gave_up()

    def close(self, is_for_good: bool) -> None:
        """Write the last record. Machines that end together wait for each other's."""
        self.beat()
        deadline_s = env.now() + ENDING_S * (self.report.get("state") == Outcome.FINISHED or self.seat.seats.must_stop)
        with contextlib.suppress(OSError):
            while not self._read_others() and env.now() < deadline_s:
                env.sleep(max(BEAT_S / 4, self.seat.store.poll_s))
            self._look(self.report)
        self.own |= {"has_ended": True}
        self._keep(self.record | {"others": self.others})
        with contextlib.suppress(OSError):
            if not self.has_lost_rank:
                if is_for_good:
                    self.seat.retire()
                self.seat.announce(self.record)

    def _keep(self, record: Row) -> None:
        with contextlib.suppress(OSError):
            overwrite_json(self.folder / RECORD, record | {"rank": self.seat.rank, "place": str(self.seat.store)})

    def _read_others(self) -> bool:
        """Return whether all members have left the training. `distsgd stop` also ends the machines that stand by."""
        ranks = [rank for rank in self.seat.seats.ranks() if rank != self.seat.rank]
        self.others = self.others | {rank: get_json(self.seat.store, key_of(rank)) for rank in ranks}
        self._look_at_s = env.now() + LOOK_S * max(1, len(ranks))
        awaited = [*map(str, ranks)] if self.seat.seats.must_stop else self.report.get("members", ())
        members = [record for rank, record in self.others.items() if str(rank) in awaited]
        return all(each.get("state") not in (Outcome.STARTING, Outcome.WAITING, Outcome.TRAINING) for each in members)

    def _say_who_is_idle(self) -> None:
        marked = {*self.seat.seats.ranks(IDLE)} - {self.seat.rank}
        for rank in sorted(marked - self._idle):
            other = get_json(self.seat.store, key_of(rank))
            self.others = self.others | {rank: other}
            if other.get("idle") and not other.get("has_ended"):
                self._say_once(screen.no_work(rank, other["idle"]))
        self._idle = marked

    def _say_who_gave_up(self) -> None:
        """This machine may be waiting for one that will not come."""
        marked = {*self.seat.seats.ranks(RETIRED)} - {self.seat.rank}
        for rank in sorted(marked - self._retired):
            say(screen.gave_up(rank, get_json(self.seat.store, key_of(rank))))
        self._retired = marked

    def _say_once(self, text: str) -> None:
        if text and text not in self._said:
            self._said.add(text)
            say(text)

    def _look(self, report: Row) -> None:
        """Say whom this machine has met, and how they differ from it."""
        if report.get("step") and not self._has_stepped:
            entering.note_first_step(self.seat.store, self.run)
            self._has_stepped = True
        members = {int(rank): name for rank, name in report.get("members", {}).items()}
        new = {rank: name for rank, name in members.items() if rank != self.seat.rank and name not in self._compared}
        is_added = report.get("owns_job") is False
        stands_still = is_added and env.unix_time() - report.get("stepped_at", math.inf) > STILL_S
        if new or env.now() > self._look_at_s - stands_still * (LOOK_S - STILL_S):
            self._read_others()
        if members and self._met_in != report["training"]:
            self._met_in = report["training"]
            known = self.others | {self.seat.rank: self.record}
            say(screen.have_met({rank: known.get(rank, {}) for rank in members}, report["first_step"]))
        for rank, name in new.items():
            other = self.others.get(rank, {})
            if other.get("state") != Outcome.STARTING and other.get("training") in (None, report["training"]):
                self._compared.add(name)
                self._say_once(screen.differences(report, rank, other))
