"""An all-reduce that survives the loss of any member at any moment.

Each member sums one chunk and sends it to all others. If the view changes meanwhile, all start again with the new
members. A member that has already finished sends them its result instead. So all who stay get the same result.

Several sums can be under way, so that a long link stays full. A member may then be several sums ahead of another. It
keeps each result until all have said that they need only later ones.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Any, Literal, NamedTuple

import torch
from torch import Tensor

from distsgd.core.elastic.connections import Key, Padding, Peer
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.rendezvous import View
from distsgd.core.real.means import ring_chunk

Place = tuple[int, int]  # the step, and the number of the sum within that step
Kind = Literal["vector", "gradient", "exact", "gather"]
"""How a sum rounds: like gloo; like DDP, which scales each part first; or like the simulator, in rank order.

"gather" adds nothing. Its total is the list of the parts, because joining them would take their memory twice.
"""


class Sum(NamedTuple):
    place: Place
    total: Any  # a tensor on the CPU, or a list of parts. For a gradient it is the mean. It must not be changed
    present: list[int]

    def rows(self) -> dict[int, Tensor]:
        """Return the parts that were gathered, by rank."""
        parts = self.total if isinstance(self.total, list) else self.total.view(len(self.present), -1)
        return {rank: part.flatten() for rank, part in zip(self.present, parts, strict=True)}

    def joined(self) -> "Sum":
        """Return it as it is sent and stored, with any parts one after the other in one tensor."""
        return self._replace(total=torch.cat(self.total)) if isinstance(self.total, list) else self


@dataclass(eq=False)
class OpenSum:
    """A sum that has started. The fields from `view` on belong to its latest attempt."""

    x: Tensor
    ranks: Sequence[int]
    group: str
    place: Place
    kind: Kind
    bytes_sent: int = 0
    view: int | None = None  # its label
    present: list[int] = field(default_factory=list)
    peers: list[Peer] = field(default_factory=list)
    awaited: Literal["part", "sum"] = "part"
    own: list[Tensor] = field(default_factory=list)  # what this worker adds to the awaited messages

    def key(self, what: str) -> Key:
        return what, self.group, *self.place, self.view

    @property
    def is_in_last_round(self) -> bool:
        return self.awaited == "sum" or self.kind == "gather" or len(self.present) <= 2


class Sums:
    """All members of a group must start their sums in the same order, and finish them in that order.

    One thread may start sums while another finishes them.
    """

    def __init__(self, team: Membership, padding: Padding = lambda _: []) -> None:
        self.membership, self.padding = team, padding
        self.last: dict[str, Sum] = {}  # by group
        self.least_step = 0  # of later sums. So their numbers begin anew, whatever a member has shared before
        self._earlier: dict[str, list[Sum]] = {}  # finished here, but maybe not everywhere
        self._open: deque[OpenSum] = deque()
        with team.changed:
            team.on_message = self._received
            for peer, key in self._arrived():
                self._received(peer, key)

    def start(self, x: Tensor, ranks: Sequence[int], step: int, kind: Kind = "vector") -> OpenSum:
        """Start a sum without waiting. x must be on the CPU, and never change."""
        group, activity = name_of(ranks), self.membership.activity
        step = max(step, self.least_step)
        activity.begun = max(activity.begun, step)
        with self.membership.changed:
            before = next((each for each in reversed(self._open) if each.group == group), self.last.get(group))
            place = (before.place[0], before.place[1] + 1) if before and before.place[0] >= step else (step, 0)
            activity.last_sum = [*place]
            self._open.append(started := OpenSum(x, ranks, group, place, kind))
            if started in self._under_way():
                self._attempt(started, self.membership.current())
                self.membership.changed.notify_all()
        return started

    def finish(self, oldest: OpenSum) -> Sum:
        """Wait for the oldest open sum. The later ones advance meanwhile."""
        assert oldest is self._open[0]
        try:
            while not isinstance(found := self.membership.wait(self._find, "a mean", blocks_script=False), Sum):
                if (total := self._advance(*found)) is not None:
                    found = Sum(oldest.place, total, oldest.present)
                    break
            self.remember(oldest.group, found)
            return found
        finally:
            self._close_oldest()

    @property
    def is_busy(self) -> bool:
        """Whether a sum with other members is under way."""
        return any(each.peers for each in self._open)

    def awaited(self) -> list[str]:
        """Return the names of the members whose messages the oldest open sum lacks."""
        return [
            peer.name for each in [*self._open][:1] for peer in each.peers if each.key(each.awaited) not in peer.inbox
        ]

    def kept(self, group: str) -> list[Sum]:
        """Return the finished sums that another member may still ask for, the oldest first."""
        with self.membership.changed:
            self._forget(group)  # a member may have left since the last message
            return [*self._earlier[group], self.last[group]] if group in self.last else []

    def remember(self, group: str, result: Sum) -> None:
        """Keep a group's last sum, and send it to those who wait for it."""
        with self.membership.changed:
            self._earlier[group] = [each for each in self.kept(group) if each.place < result.place]
            self.last[group] = result
            for peer, key in self._arrived():
                self._answer(peer, key)
            self._forget(group)

    def _arrived(self) -> list[tuple[Peer, Key]]:
        return [(peer, key) for peer in [*self.membership.links.peers.values()] for key in peer.inbox]

    def _under_way(self) -> list[OpenSum]:
        """Only sums of one group overlap. A worker that joins after a sum of all gets no results of other groups."""
        return [*takewhile(lambda each: each.group == self._open[0].group, self._open)]

    def _attempt(self, each: OpenSum, view: View) -> None:
        own, links = self.membership.rank, self.membership.links
        each.view, each.awaited = view.label, "part"
        each.present = [rank for rank in each.ranks if rank in view.members]
        each.peers = [links.peer(view.members[rank]) for rank in each.present if rank != own]
        x, count = each.x, len(each.present)
        self._send(each, [x] * count if each.is_in_last_round else x.tensor_split(_borders(x, count)))

    def _send(self, each: OpenSum, outgoing: Sequence[Tensor]) -> None:
        """Send each member its tensor, and the place of the oldest sum that this worker still needs."""
        index = each.present.index(self.membership.rank)
        each.own = [outgoing[index]]
        messages = [*zip(each.peers, [*outgoing[:index], *outgoing[index + 1 :]], strict=True)]
        with self.membership.changed:
            for peer, part in messages[index:] + messages[:index]:  # no two members begin with the same receiver
                parts = [part, *self.padding([part])]
                self.membership.links.send(peer.name, each.key(each.awaited), [*parts, self._open[0].place])
                each.bytes_sent += sum(x.nbytes for x in parts)

    def _find(self) -> Sum | tuple[OpenSum, list[Tensor]] | None:
        """Return an open sum with the messages of its round, or another member's result of the oldest."""
        oldest, *later = self._under_way()
        for each in (oldest, *(each for each in later if not each.is_in_last_round)):
            key = each.key(each.awaited)
            if each.view is not None and all(key in peer.inbox for peer in each.peers):
                return each, [peer.inbox.pop(key)[0] for peer in each.peers]
        for peer in oldest.peers:  # an answer is empty if this worker joined after the group had gone on
            if (answer := peer.inbox.pop(oldest.key("answer"), None)) is not None:
                return Sum(oldest.place, *answer or (oldest.x, [self.membership.rank]))
        label = (view := self.membership.current()).label
        outdated = [each for each in (oldest, *later) if each.view != label]
        for each in outdated:
            self._attempt(each, view)
        return self._find() if outdated else None

    def _advance(self, each: OpenSum, parts: list[Tensor]) -> Tensor | list[Tensor] | None:
        """End a round. Return the total if it was the last."""
        count, index = len(each.present), each.present.index(self.membership.rank)
        parts.insert(index, each.own.pop())
        if each.kind == "gather":
            return parts
        if each.awaited == "sum":
            return torch.cat(parts)
        if each.kind == "gradient":  # the sender would need a copy for this, as long as its message is under way
            parts = [x * (1 / count) if i == index else x.mul_(1 / count) for i, x in enumerate(parts)]
        if count <= 2:
            return torch.add(parts[0], parts[1], out=parts[1 - index]) if count == 2 else parts[0]
        order = range(count) if each.kind == "exact" else [(index - shift) % count for shift in range(1, count + 1)]
        chunk = parts[order[0]] + parts[order[1]]
        for member in order[2:]:
            chunk += parts[member]
        each.awaited = "sum"
        self._send(each, [chunk] * count)
        return None

    def _close_oldest(self) -> None:
        """Tell the others that they may forget it. If no later sum has begun, its first message will do that."""
        with self.membership.changed:
            self._open.popleft()
            if self.membership.team and not self._open:  # the link is free for a backlog
                self.membership.changed.notify_all()
            for following in self._under_way()[:1]:
                for peer in following.peers:
                    self.membership.links.send(peer.name, ("needs", following.group), following.place)

    def _received(self, peer: Peer, key: Key) -> None:
        if key[0] in ("part", "sum"):
            peer.inbox["needs", key[1]] = peer.inbox[key][-1]
        self._answer(peer, key)
        if key[0] in ("part", "sum", "needs"):
            self._forget(key[1])

    def _answer(self, peer: Peer, key: Key) -> None:
        """Discard a message about a sum that this worker has finished. If the peer still needs the result, send it."""
        if key[0] in ("part", "sum", "answer") and (last := self.last.get(key[1])) and key[2:4] <= last.place:
            del peer.inbox[key]
            is_shared = self.membership.works_with(peer.name) and not self.membership.is_left_out
            if key[0] == "part" and is_shared:  # or it would send a sum of only its own values
                result = next((each.joined()[1:] for each in self.kept(key[1]) if each.place == key[2:4]), ())
                self.membership.links.send(peer.name, ("answer", *key[1:]), result)

    def _forget(self, group: str) -> None:
        """Drop the earlier sums that all their members have finished."""
        team, earlier = self.membership, self._earlier.get(group, [])
        while earlier:
            names = (team.view.members.get(rank) for rank in earlier[0].present if rank != team.rank)
            needed = (
                team.links.peer(name).inbox.get(("needs", group), ())
                for name in names
                if name and team.works_with(name)
            )
            if any(tuple(place) <= earlier[0].place for place in needed):
                return
            del earlier[0]


def name_of(ranks: Sequence[int]) -> str:
    is_range = ranks[-1] - ranks[0] == len(ranks) - 1
    return f"{ranks[0]}-{ranks[-1]}" if is_range else ",".join(map(str, ranks))


def _borders(x: Tensor, count: int) -> list[int]:
    """Cut x as gloo's ring does. With its order of adding, a run without failures gets the same bits as over gloo."""
    chunk = ring_chunk(len(x), x.element_size(), count)
    return [member * chunk for member in range(1, count)]
