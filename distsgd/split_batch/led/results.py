"""Brings the results of an evaluation's batches to the first machine, which uses those that have arrived."""

import itertools

import torch

from distsgd.core.elastic.packing import State, packed, unpacked
from distsgd.own_loop.auto.facts import model_bytes
from distsgd.split_batch.led.orders import Orders

RESULT = "result"  # begins the key of such a message
MOST_OF_GRADIENT = 1 / 8  # a larger result could delay the next step, unless it has fewer than
SMALL_BYTES = 1 << 18
LEAST_TOTAL_BYTES = 64 << 20  # all results wait in the first machine's memory. They may also be as large as a gradient


class Results:
    """One evaluation. The machines of the last step get ranges of its `count` batches, by their speeds."""

    def __init__(self, orders: Orders, count: int) -> None:
        self.orders = orders
        self._membership = orders.loop.lifecycle.membership
        self._most_bytes = max(SMALL_BYTES, MOST_OF_GRADIENT * model_bytes(orders.loop.worker))
        self._left_bytes = max(LEAST_TOTAL_BYTES, model_bytes(orders.loop.worker))
        self._drop_earlier()
        self._number, ranges = orders.of_first("evaluation", (orders.evaluations, self._ranges(count)))
        orders.evaluations += 1
        self.is_shared = len(ranges) > 1
        self.own = range(*ranges.get(self._membership.name, [0]))

    def _ranges(self, count: int) -> dict[str, list[int]]:
        """The processes of a machine gather their results batch by batch, so only single ones take part."""
        members = self._membership.current().members
        machines = [each for each in self.orders.dealer.machines if each.rank in members and each.processes == 1]
        if not (self.orders.leads and machines and machines[0].rank == self._membership.rank):
            return {}
        speeds = [*itertools.accumulate((each.speed for each in machines), initial=0.0)]
        borders = [round(count * each / speeds[-1]) for each in speeds]
        return {members[each.rank]: borders[place : place + 2] for place, each in enumerate(machines)}

    def send(self, key: tuple[int, ...], result: State) -> bool:
        """Return False if it is too large."""
        pieces = []
        for piece in packed(result):
            pieces.append(piece)
            self._left_bytes -= len(piece)
            if sum(map(len, pieces)) > self._most_bytes or self._left_bytes < 0:
                return False
        self._membership.links.send(self.orders.added.inbox.leader, (RESULT, self._number, *key), [torch.cat(pieces)])
        return True

    def arrived(self, key: tuple[int, ...], patience_s: float = 0.0) -> State | None:
        name = RESULT, self._number, *key
        with self._membership.changed:
            peers = self.orders.first.outbox.peers().values()
            self._membership.changed.wait_for(lambda: any(name in peer.inbox for peer in peers), patience_s)
            found = [piece for peer in peers for piece in peer.inbox.pop(name, ())]
        return unpacked(iter(found[:1])) if found else None

    def _drop_earlier(self) -> None:
        with self._membership.changed:
            for peer in [*self._membership.links.peers.values()]:
                for key in [each for each in peer.inbox if each[0] == RESULT]:
                    del peer.inbox[key]
