"""An added machine's end of its link to the first one."""

from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any

from distsgd.core.elastic.backlog import Delivery
from distsgd.core.elastic.connections import Key, Peer
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.spool import Spool
from distsgd.split_batch.led.messages import LATE, NOTE, ORDER, Order, OrderKind


class Inbox:
    """It lasts for one life of this machine, and keeps what has arrived even if its sender is gone.

    The leader is the member of the lowest rank. That is the first machine, or one that stands in for it.
    """

    def __init__(self, membership: Membership) -> None:
        self.membership = membership
        self.leader = self._lowest  # whose orders this machine takes
        self._orders: dict[str, deque[Order]] = defaultdict(deque)  # by sender
        self._urgent: dict[str, Order] = {}  # likewise. The last one that is not about a step's work
        self._notes: dict[Key, Any] = {}  # each key begins with a step
        self._deliveries: dict[str, Delivery] = {}
        self._team_step = -1  # of the present team
        self._late_step = -1
        self._pass_on = membership.on_message
        with membership.changed:
            membership.on_message = self._received
            for peer in [*membership.links.peers.values()]:
                for key in [*peer.inbox]:
                    self._take(peer, key)

    @property
    def leads(self) -> bool:
        return self.leader == self.membership.name

    @property
    def has_next_step(self) -> bool:
        """Whether the leader has begun a step that this machine has not."""
        return any(each.kind in (OrderKind.WORK, OrderKind.MEET) for each in [*self._orders[self.leader]][:1])

    @property
    def urgent(self) -> Order | None:
        return self._urgent.get(self.leader)

    @property
    def has_lost_leader(self) -> bool:
        """A leader that has handed the job back counts as lost too."""
        return self.leader != self._lowest

    @property
    def _lowest(self) -> str:
        membership = self.membership
        return next(iter(membership.view.members.values())) if membership.is_member else membership.name

    def follow_new_leader(self) -> None:
        with self.membership.changed:
            self._orders.pop(self.leader, None)
            self.leader = self._lowest
            self._team_step = self._late_step = -1

    def send(self, key: Key, value: Any) -> None:
        self.membership.links.send(self.leader, key, [value])

    def next_order(self) -> Order | None:
        """Wait for it, and leave it in place. Return None if the leader is lost."""
        orders = self._orders[self.leader]
        self._wait_until(lambda: bool(orders))
        return orders[0] if orders else None

    def take_order(self) -> None:
        with self.membership.changed:
            step = self._orders[self.leader].popleft().step
            self._notes = {key: each for key, each in self._notes.items() if key[0] >= step}

    def join_team(self, names: list[str] | None, step: int) -> None:
        """Without `names`, all members share the sums."""
        with self.membership.changed:
            self._team_step = step
            self.membership.use_team(names[:1] if names and self._late_step == step else names)

    def note(self, key: Key) -> list[Any]:
        """Wait for a note, and return it in a list. That is empty if the leader has gone on without it."""
        self._wait_until(lambda: key in self._notes or bool(self._orders[self.leader]))
        return [*self._notes.pop(key, ())]

    def tensors(self, pieces: list[int]) -> Spool | None:
        """Wait for them. Return None if the leader is lost."""
        if self.leader not in self._deliveries:
            self._deliveries[self.leader] = Delivery(self.membership, self.leader)
        return self._deliveries[self.leader].take(*pieces)

    def _wait_until(self, holds: Callable[[], bool]) -> None:
        self.membership.wait(lambda: holds() or self.has_lost_leader or None, "the first machine")

    def _received(self, peer: Peer, key: Key) -> None:
        self._pass_on(peer, key)
        self._take(peer, key)

    def _take(self, peer: Peer, key: Key) -> None:
        if key[0] == ORDER:
            self._orders[peer.name].append(order := Order(*peer.inbox.pop(key)))
            if order.kind in (OrderKind.STOP, OrderKind.END, OrderKind.LEAVE):
                self._urgent[peer.name] = order
            self.membership.has_ended = order.kind == OrderKind.END
        elif key[0] == NOTE:
            self._notes[key[1:]] = peer.inbox.pop(key)
        elif key[0] == LATE:
            [self._late_step] = peer.inbox.pop(key)
            if self._late_step == self._team_step:
                self.membership.use_team([peer.name])
