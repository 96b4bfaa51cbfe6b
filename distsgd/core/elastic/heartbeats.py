"""Sends a worker's heartbeats, reads those of the others, and finds the members that are silent.

Nothing here waits for the meeting place.
"""

from typing import Any

from distsgd.core.elastic import timing
from distsgd.core.elastic.activity import Activity, Stage
from distsgd.core.elastic.connections import Peer
from distsgd.core.elastic.rendezvous import NO_VIEW, View
from distsgd.core.elastic.roster import OFFERS, Roster
from distsgd.core.environment import env


class Heartbeats:
    def __init__(self, roster: Roster) -> None:
        self.roster, self.settings = roster, roster.settings
        self.suspects: set[str] = set()  # only the thread that beats knows whether this process was frozen
        self.woke_s = float("-inf")  # when this process last came out of a freeze
        self._relayed_due_s, self._relayed_view = 0.0, NO_VIEW
        self._meeting = roster.activity.meeting  # as last announced

    def received(self, peer: Peer, status: dict[str, Any], newer: dict[str, Any] | None) -> None:
        roster = self.roster
        if not peer.status:
            roster.beat_now.set()  # the others wait to learn whom this worker hears
        if status["pieces"] > peer.status.get("pieces", 0) or Activity.of(status).uploads:
            roster.progress_s = env.now()
        peer.status = status
        if roster.are_members(peer.name):
            roster.adopt(View.of(newer) if newer else NO_VIEW)
            for name, why in status["gone"].items():
                roster.leave_out([name], why)
            for kind in roster.notes_of(peer.name).get(OFFERS, ()):
                roster.offer(kind)
        elif status["view"] > roster.view.number:
            roster.look_now.set()

    def keep_beating(self) -> None:
        roster, last_s = self.roster, env.now()
        while roster.stage < Stage.LEFT:
            self._send()
            passed_s, last_s = env.now() - last_s, env.now()
            if (overslept_s := passed_s - 2 * roster.beat_s) > 0:  # the others are not to blame
                for peer in [*roster.links.peers.values()]:
                    peer.heard_s = min(last_s, peer.heard_s + overslept_s)
            if overslept_s > timing.MAJORITY_FIRST / 2 * self.settings.detection_s:
                self.woke_s = last_s
            roster.outage.tick(min(passed_s, roster.beat_s))
            self.suspects = silent = self.silent()
            if silent and not roster.outage.problem:
                roster.look_now.set()
            elif silent and self._may_go_on_without(silent):
                roster.leave_out(silent)
            roster.beat_now.wait(roster.beat_s)
            roster.beat_now.clear()

    def silent(self) -> set[str]:
        """Return the members that this worker would leave out."""
        roster, names = self.roster, {*self.roster.view.members.values()}
        if not roster.has_state or roster.name not in names:
            return set()
        others = [*map(roster.links.peer, names - {roster.name})]
        quiet = sum(roster.is_silent(peer, timing.MAJORITY_FIRST / 2) for peer in others)
        share = timing.MAJORITY_FIRST if 2 * quiet < len(names) else 1 - roster.beat_s / self.settings.detection_s
        return {peer.name for peer in others if roster.is_silent(peer, share) or peer.name in roster.stuck}

    def _send(self) -> None:
        roster, poll_s = self.roster, self.settings.rendezvous.store.poll_s
        view, stored = roster.view, roster.stored
        status = self._status(stored)
        if are_all_due := env.now() >= self._relayed_due_s or view is not self._relayed_view:  # each costs money
            self._relayed_due_s, self._relayed_view = env.now() + min(poll_s, self.settings.detection_s / 10), view
        is_awaited = status["activity"]["meeting"] != self._meeting  # so it may queue up behind other messages
        self._meeting = status["activity"]["meeting"]
        for peer in [*roster.links.peers.values()]:
            is_known = peer.is_dialled or peer.sockets
            has_room = is_awaited or peer.outbox.empty()
            if is_known and not peer.is_lost and has_room and (are_all_due or not peer.link.is_relayed):
                newer = stored._asdict() if peer.status.get("view", -1) < stored.number else None
                roster.links.send(peer.name, ("beat",), [status, newer])

    def _status(self, stored: View) -> dict[str, Any]:
        roster = self.roster
        waits = env.now() - roster.waited_s < 4 * max(roster.beat_s, self.settings.rendezvous.store.poll_s)
        return {
            "view": stored.number,
            "exchanges": roster.exchanges,
            "hears": [*roster.reachable().values()],
            "gone": {name: roster.gone[name] for name in stored.members.values() if name in roster.gone},
            "step": roster.step,
            "offered": roster.offered,
            "pieces": roster.pieces_received,
            "activity": vars(roster.activity) | {"waits": waits},
        } | ({"notes": roster.notes} if roster.notes else {})

    def _may_go_on_without(self, silent: set[str]) -> bool:
        """Without the place, that takes a majority. Half will do if the rest have hung up, or ran the server."""
        roster, members = self.roster, self.roster.view.members
        others = [roster.links.peer(name) for name in members.values() if name != roster.name]
        direct = [p for p in others if not (p.link.is_relayed or roster.is_silent(p, timing.MAJORITY_FIRST / 2))]
        alive = silent & {name for peer in direct for name in peer.status.get("hears", ())}
        earlier = (roster.links.peer(name) for rank, name in members.items() if rank < roster.rank)
        if any(p.name in alive and env.now() - p.heard_s < 1.5 * self.settings.detection_s for p in earlier):
            return False  # only their link has failed. If each left out the other, the rest would split
        if 2 * (heard := 1 + len(direct)) != len(others) + 1:
            return 2 * heard > len(others) + 1
        servers = {each.peer.name for each in roster.directory.entries.values() if each.record.get("is_server")}
        return bool(servers & silent) or sum(peer.is_lost and not peer.link.is_relayed for peer in others) == heard
