"""Neighbour exchanges between workers that may fail."""

from collections.abc import Collection, Mapping
from typing import Any

from torch import Tensor

from distsgd.algorithms.compression.declared import counted_as, counted_bytes
from distsgd.algorithms.worker import Payload
from distsgd.core.elastic.membership import Membership
from distsgd.core.real.wire import Wire
from distsgd.core.staging import to_host


class Exchanges:
    """Sends and receives this process's share of each message. Exchanges have the same numbers on all workers."""

    def __init__(self, membership: Membership, wire: Wire) -> None:
        self.membership, self.wire = membership, wire
        self._awaited: set[int] = set()

    def send(self, number: int, outgoing: Mapping[int, Payload]) -> None:
        members, packed = self.membership.current().members, dict[int, list[Any]]()
        payloads = {id(payload): payload for payload in outgoing.values()}  # neighbours often share one
        shares = [self.wire.share(x) for payload in payloads.values() for x in payload if isinstance(x, Tensor)]
        copies = iter(to_host(shares))
        for key, payload in payloads.items():
            own = [counted_as(next(copies), x) if isinstance(x, Tensor) else float(x) for x in payload]
            packed[key] = [*own, *self.wire.padding(x for x in own if isinstance(x, Tensor))]
        for rank, payload in outgoing.items():
            if rank in members:
                self.membership.links.send(members[rank], ("exchange", number), parts := packed[id(payload)])
                self.wire.breakdown.bytes_sent += sum(counted_bytes(x) if isinstance(x, Tensor) else 8 for x in parts)
        self._awaited.add(number)
        self.membership.exchanges = number  # only now, because a heartbeat must not overtake the messages

    def find(self, number: int, incoming: Collection[int]) -> dict[int, list[Any]] | None:
        """Return the messages, or None while one is due. A sender that is gone, or past the exchange, sends none."""
        members, key = self.membership.current().members, ("exchange", number)
        peers = {rank: self.membership.links.peer(members[rank]) for rank in incoming if rank in members}
        if any(key not in peer.inbox and peer.status.get("exchanges", 0) < number for peer in peers.values()):
            return None
        return {rank: peer.inbox[key] for rank, peer in peers.items() if key in peer.inbox}

    def receive(self, number: int, incoming: Collection[int]) -> dict[int, list[Any]]:
        found = self.membership.wait(lambda: self.find(number, incoming), "a neighbour")
        self._awaited.remove(number)
        oldest = min(self._awaited, default=self.membership.exchanges + 1)
        with self.membership.changed:  # this also drops what a returning worker has sent too late
            for peer in [*self.membership.links.peers.values()]:
                for key in [key for key in peer.inbox if key[0] == "exchange" and key[1] < oldest]:
                    del peer.inbox[key]
        return found
