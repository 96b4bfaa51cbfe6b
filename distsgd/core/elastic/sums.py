"""An all-reduce that survives the loss of any member at any moment.

Each member sums one chunk and sends it to all others. If the view changes meanwhile, all start again with the new
members. A member that has already finished sends them its result instead. So all who stay get the same result.
"""

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

import torch
from torch import Tensor

from distsgd.core.elastic.connections import Key, Padding, Peer
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.rendezvous import View
from distsgd.core.real.means import ring_chunk

Kind = Literal["vector", "gradient", "exact", "gather"]
"""How a sum rounds: like gloo; like DDP, which scales each part first; or like the simulator, in rank order.

"gather" adds nothing, and puts the parts one after the other.
"""


class Sum(NamedTuple):
    place: tuple[int, int]  # the step, and the number of the sum within that step
    total: Tensor  # on the CPU. For a gradient it is the mean. It must not be changed
    present: list[int]

    def rows(self) -> dict[int, Tensor]:
        """Return the parts that were gathered, by rank."""
        return dict(zip(self.present, self.total.view(len(self.present), -1), strict=True))


class _ViewChangedError(Exception):
    pass


class _AnsweredError(Exception):
    """Another member has finished this sum. The argument is its answer."""


class Sums:
    """All members of a group must ask for their sums in the same order, one at a time."""

    def __init__(self, team: Membership, padding: Padding = lambda _: []) -> None:
        self.membership, self.padding = team, padding
        self.last: dict[str, Sum] = {}  # by group
        self.bytes_sent = 0
        team.on_message = self._answer

    def of(self, x: Tensor, ranks: Sequence[int], step: int, kind: Kind = "vector", is_copy: bool = False) -> Sum:
        """Return the sum of x (d,) over those of the ranks that are present. A copy is on the CPU and never changes."""
        group, x = name_of(ranks), x.to("cpu", copy=not is_copy)
        before = self.last.get(group)
        place = (before.place[0], before.place[1] + 1) if before and before.place[0] >= step else (step, 0)
        while True:
            view = self.membership.current()
            present = [rank for rank in ranks if rank in view.members]
            own = x * (1 / len(present)) if kind == "gradient" else x
            try:
                result = Sum(place, self._attempt(own, present, view, (group, *place, view.label), kind), present)
            except _ViewChangedError:
                continue
            except _AnsweredError as answered:  # it is empty if this worker joined after the group had gone on
                result = Sum(place, *answered.args[0] or (x, [self.membership.rank]))
            self.remember(group, result)
            return result

    def remember(self, group: str, result: Sum) -> None:
        """Keep a group's last sum, and send it to those who wait for it."""
        with self.membership.changed:
            self.last[group] = result
            for peer in [*self.membership.links.peers.values()]:
                for key in [*peer.inbox]:
                    self._answer(peer, key)

    def _attempt(self, own: Tensor, present: list[int], view: View, key: Key, kind: Kind) -> Tensor:
        count, index = len(present), present.index(self.membership.rank)
        peers = {
            rank: self.membership.links.peer(view.members[rank]) for rank in present if rank != self.membership.rank
        }

        def swap(what: str, outgoing: Sequence[Tensor]) -> list[Tensor]:
            for shift in range(1, count):  # in this order, no two members begin with the same receiver
                part = outgoing[(index + shift) % count]
                parts = [part, *self.padding([part])]
                self.membership.links.send(peers[present[(index + shift) % count]].name, (what, *key), parts)
                self.bytes_sent += sum(each.nbytes for each in parts)
            received = self.membership.wait(lambda: self._take([*peers.values()], what, key), "a mean")
            return [*received[:index], outgoing[index], *received[index:]]

        if kind == "gather":
            return torch.cat(swap("part", [own] * count))
        if count <= 2:  # one round is enough
            parts = swap("part", [own] * count)
            return torch.add(parts[0], parts[1], out=parts[1 - index]) if count == 2 else own
        parts = swap("part", own.tensor_split(_borders(own, count)))
        order = range(count) if kind == "exact" else [(index - shift) % count for shift in range(1, count + 1)]
        chunk = parts[order[0]] + parts[order[1]]
        for each in order[2:]:
            chunk += parts[each]
        return torch.cat(swap("sum", [chunk] * count))

    def _take(self, peers: list[Peer], what: str, key: Key) -> list[Tensor] | None:
        """Remove and return one message from each peer, once all have arrived."""
        if all((what, *key) in peer.inbox for peer in peers):
            return [peer.inbox.pop((what, *key))[0] for peer in peers]
        for peer in peers:
            if (answer := peer.inbox.pop(("answer", *key), None)) is not None:
                raise _AnsweredError(answer)
        if self.membership.view.label != key[-1]:
            raise _ViewChangedError
        return None

    def _answer(self, peer: Peer, key: Key) -> None:
        """Discard a message about a sum that this worker has finished. If the peer still needs the result, send it."""
        if key[0] in ("part", "sum", "answer") and (last := self.last.get(key[1])) and key[2:4] <= last.place:
            del peer.inbox[key]
            if key[0] == "part":
                result: list[Any] = [last.total, last.present] if key[2:4] == last.place else []
                self.membership.links.send(peer.name, ("answer", *key[1:]), result)


def name_of(ranks: Sequence[int]) -> str:
    is_range = ranks[-1] - ranks[0] == len(ranks) - 1
    return f"{ranks[0]}-{ranks[-1]}" if is_range else ",".join(map(str, ranks))


def _borders(x: Tensor, count: int) -> list[int]:
    """Cut x as gloo's ring does. With its order of adding, a run without failures gets the same bits as over gloo."""
    chunk = ring_chunk(len(x), x.element_size(), count)
    return [member * chunk for member in range(1, count)]
