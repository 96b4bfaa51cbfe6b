"""Gives all workers that begin together the newest state among them.

The state passes along a chain of the workers, so it crosses each link once, however many they are. If one fails, the
others choose again. Nobody drops its own state before all have the new one. Nothing is sent if all have it already.
"""

import contextlib
import itertools
from collections.abc import Callable, Sequence

import torch

from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.packing import State, digest, packed
from distsgd.core.elastic.spool import Spool
from distsgd.core.elastic.transfer import BrokenTransferError, MakeRoom, Transfer, collected, opened
from distsgd.core.elastic.transport import ElasticTransport

ORIGIN = "origin"  # in a state; see `Activity`


def newest_of_all(
    transport: ElasticTransport, state: Callable[[], State], make_room: MakeRoom, saved_with: object = None
) -> State:
    """Return the state with the most steps, or the first worker's among equals. All members must call this.

    A spoiled state comes last. The worker that has the chosen one gets its own tensors back.
    So do all if their states are equal, or were all `saved_with` the same others at the same step.
    """
    own = state()
    arrived = _shared_already(transport, own, saved_with) or _agreed(transport, own, make_room)
    del own  # or `make_room` would free nothing
    return opened(arrived, transport.local, make_room)


def _of_all(transport: ElasticTransport, *row: int) -> dict[int, list[int]]:
    rows = transport.sum_now(torch.tensor(row, device="cpu"), "gather", step=0).rows()
    return {rank: each.tolist() for rank, each in rows.items()}


def _shared_already(transport: ElasticTransport, own: State, saved_with: object) -> State | None:
    """Return this worker's state, if it will do. It gets the first worker's origin."""
    local, origin = transport.local, own.get(ORIGIN, 0)
    together = saved_with is not None and digest({"saved": [saved_with, origin, own["counters"]]})
    rows = _of_all(transport, own["counters"][0], transport.worker.faults.is_spoiled, together, origin)
    steps, spoiled, marks, origins = zip(*rows.values(), strict=True)
    if not local.all(len({*steps}) == 1 and not any(spoiled)):
        return None
    if not local.all(len(marks) == 1 or (len({*marks}) == 1 and marks[0] != 0)):
        digests = [*_of_all(transport, digest(local.to_send(own | {ORIGIN: 0}))).values()]
        if not local.all(all(each == digests[0] for each in digests)):
            return None
    return local.to_send(own | {ORIGIN: origins[0]})


def _agreed(transport: ElasticTransport, own: State, make_room: MakeRoom) -> State | Spool:
    local, attempts = transport.local, itertools.count()
    while True:
        steps = _of_all(transport, -1 if transport.worker.faults.is_spoiled else own["counters"][0])
        chain = sorted(local.common(steps, transport.worker.everyone.ranks), key=lambda rank: -steps[rank][0])
        arrived = _along(chain, transport.membership, next(attempts), local.to_send(own), make_room)
        transport.membership.update_replicas()
        if local.all(all(has for [has] in _of_all(transport, local.all(arrived is not None)).values())):
            assert arrived is not None
            return arrived
        del arrived


def _along(
    chain: Sequence[int], membership: Membership, attempt: int, own: State, make_room: MakeRoom
) -> State | Spool | None:
    """Return the state of the chain's first worker, or None if any of them has left meanwhile."""
    if membership.local.is_replica:  # `opened` gives it the rest
        return own
    names, place = [membership.view.members.get(rank, "") for rank in chain], chain.index(membership.rank)
    transfer = Transfer(membership, ("newest", attempt), lambda _: not membership.are_members(*names))
    following = names[place + 1 : place + 2]
    if place == 0:
        transfer.send(packed(own), following)
        return own
    with contextlib.suppress(BrokenTransferError):
        return collected(transfer.passed_on(transfer.receive(names[place - 1]), following), make_room)
    return None
