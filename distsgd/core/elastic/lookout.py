"""Keeps a worker and the meeting place up to date with each other: the view, the records, and who has left."""

import contextlib
from collections.abc import Callable

from distsgd.core.elastic import timing
from distsgd.core.elastic.activity import Stage
from distsgd.core.elastic.heartbeats import Heartbeats
from distsgd.core.elastic.rendezvous import View
from distsgd.core.elastic.roster import Roster
from distsgd.core.elastic.settings import named
from distsgd.core.environment import env
from distsgd.core.network.streams import reason


class Lookout:
    def __init__(self, roster: Roster, heartbeats: Heartbeats) -> None:
        self.roster, self.heartbeats, self.rendezvous = roster, heartbeats, roster.settings.rendezvous
        self._seen: tuple[object, float] | None = None  # the time in a silent leader's record, and when it was read

    def keep_looking(self) -> None:
        roster, directory = self.roster, self.roster.directory
        tasks = self._read_view, self._announce, lambda: directory.connect(roster.view)
        while roster.stage < Stage.LEFT:
            if all([self._succeeds(task) for task in tasks if roster.stage < Stage.LEFT]):  # noqa: C419
                for peer in [*roster.links.peers.values()] if roster.outage.problem else ():
                    if peer.link.is_relayed and peer.excuses < timing.MOST_EXCUSES:  # it could not be heard
                        peer.heard_s, peer.excuses = env.now(), peer.excuses + 1
                if self._succeeds(self._store_who_left):
                    roster.outage.end()
            roster.look_now.wait(max(roster.beat_s, self.rendezvous.store.poll_s))
            roster.look_now.clear()
        with contextlib.suppress(OSError):
            directory.withdraw()

    def look(self) -> None:
        """Read the newest view, unless the place is away."""
        self._succeeds(self._read_view)

    def _succeeds(self, task: Callable[[], None]) -> bool:
        try:
            task()
        except OSError as error:
            if self.roster.stage < Stage.LEFT:
                self.roster.outage.begin(reason(error))
            return False
        return True

    def _announce(self) -> None:
        roster = self.roster
        if roster.settings.seats is None and not roster.report:
            roster.directory.announce(roster.step)
            return
        relayed = {rank: roster.links.peer(name).link.is_relayed for rank, name in roster.reachable().items()}
        links = {str(rank): "relayed" if is_relayed else "direct" for rank, is_relayed in relayed.items()}
        roster.directory.announce(roster.step, report=roster.report | {"stage": roster.stage.name, "links": links})

    def _read_view(self) -> None:
        known, found = self.roster.stored, self.rendezvous.newest()
        if found.number < known.number:  # the place was emptied, or its server has restarted
            self.rendezvous.propose(known)
        elif found != known:
            self.roster.adopt(found, instead_of=known)

    def _may_go_on_without(self, silent: set[str]) -> bool:
        """A leader that still rewrites its record is alive, and must not be disturbed. Then this worker leaves."""
        roster = self.roster
        rank, name = next(iter(roster.view.members.items()), (0, ""))
        if roster.team is None or name not in silent:
            self._seen = None
            return True
        if (record := self.rendezvous.record(rank)).get("name") != name:
            return True
        first_time, since_s = self._seen = self._seen or (record["time"], env.now())
        if record["time"] != first_time:
            roster.leave_out([roster.name], "cannot hear the first machine")
            return False
        return env.now() - since_s > timing.REWRITTEN_S + 2 * self.rendezvous.store.poll_s

    def _store_who_left(self) -> None:
        roster, heartbeats = self.roster, self.heartbeats
        with roster.changed:
            view, stored, silent = roster.view, roster.stored, heartbeats.suspects & heartbeats.silent()
        if not self._may_go_on_without(silent):
            return
        staying = {rank: name for rank, name in view.members.items() if name not in silent}
        head_start_s = timing.MAJORITY_FIRST / 2 * roster.settings.detection_s
        if 2 * len(staying) < len(view.members) and roster.outage.was_within(head_start_s):
            return  # a majority may have trained on, and gets time to store that
        if 2 * len(staying) <= len(view.members) and env.now() - heartbeats.woke_s < head_start_s:
            return  # so may half, while this process was frozen with its server
        if roster.has_state and roster.name in staying.values() and staying != stored.members:
            how = roster.why_stuck if silent <= roster.stuck else "left"
            why = f"{named([rank for rank in stored.members if rank not in staying])} {how}" if silent else view.why
            if self.rendezvous.propose(view := View(view.number + 1, staying, why, None, roster.rank)):
                roster.adopt(view)
            roster.look_now.set()
