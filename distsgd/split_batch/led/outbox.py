"""The first machine's end of its links to the added ones. Nothing here waits."""

import itertools
from collections.abc import Collection
from functools import partial
from typing import Any

from distsgd.core.elastic.backlog import Backlog, StateCopy
from distsgd.core.elastic.connections import Peer
from distsgd.core.elastic.packing import State
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.split_batch.led.messages import LATE, NOTE, ORDER, Dismissal, Order, OrderKind


class Outbox:
    """It lasts for one life of this machine."""

    def __init__(self, transport: ElasticTransport) -> None:
        self.membership = transport.membership
        self._sums = transport.sums
        self._backlogs: dict[str, Backlog] = {}  # by name
        self._dismissed: set[str] = set()
        self._numbers = itertools.count()

    def peers(self) -> dict[int, Peer]:
        """Return the added machines that get its orders, by rank."""
        membership = self.membership
        members = membership.view.members if membership.is_member else {}
        left_out = {membership.name, *self._dismissed}
        return {rank: membership.links.peer(name) for rank, name in members.items() if name not in left_out}

    def drop_backlogs_of_absent(self) -> None:
        membership = self.membership
        are_members = partial(membership.are_members, membership.name)
        self._backlogs = {name: each for name, each in self._backlogs.items() if are_members(name)}

    def backlog_of(self, name: str, state: StateCopy | None = None) -> Backlog:
        if name not in self._backlogs:
            self._backlogs[name] = Backlog(self.membership, name, self._is_link_needed, state)
        return self._backlogs[name]

    def add_tensors(self, names: Collection[str], state: State) -> dict[str, list[int]]:
        """Return where each of these machines will find them in its backlog."""
        copy = StateCopy.of(state) if names else None
        return {name: self.backlog_of(name).add(copy) for name in names if copy}

    def order(self, order: Order, peer: Peer | None = None) -> None:
        """Send it to one machine, or to all."""
        for each in [peer] if peer else self.peers().values():
            self.membership.links.send(each.name, (ORDER, next(self._numbers)), order)

    def dismiss(self, peer: Peer, step: int, why: Dismissal, text: str = "") -> None:
        self.order(Order(OrderKind.LEAVE, step, {"why": why, "text": text}), peer)
        self._dismissed.add(peer.name)

    def note(self, key: tuple[Any, ...], value: Any, peer: Peer | None = None) -> None:
        """Send what a machine's script may ask for when it comes to the same line."""
        for each in [peer] if peer else self.peers().values():
            self.membership.links.send(each.name, (NOTE, *key), [value])

    def end_team(self, step: int) -> list[str]:
        """Go on alone in the sums of the step with this number. Return who is to blame."""
        membership = self.membership
        added = [*(membership.team or ())][1:]
        late = self._sums.awaited() or added
        for name in added:
            membership.links.send(name, (LATE,), [step])
        membership.use_team([membership.name])
        return late

    def _is_link_needed(self) -> bool:
        """In lockstep, the others may be waiting for the receiver of a backlog."""
        return self.membership.team is not None and self._sums.is_busy
