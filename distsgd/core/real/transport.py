"""How the workers on real processes reach each other, and the way over torch's process groups."""

from collections import deque
from collections.abc import Collection, Generator, Mapping, Sequence
from enum import Enum
from typing import Any, Protocol

import torch.distributed as dist

from distsgd.algorithms.compression.encoding import Memory
from distsgd.algorithms.worker import Group, Handle, Payload, Vector
from distsgd.core.accounting import all_reduce_bytes
from distsgd.core.compressing import Since
from distsgd.core.member import Attempt, Member
from distsgd.core.real.direct_sum import DirectSum
from distsgd.core.real.driver import Request
from distsgd.core.real.exchange import Exchange, Unsent, Work, wait_for
from distsgd.core.real.mesh import Mesh
from distsgd.core.real.wire import Wire
from distsgd.core.suspension import SUSPENSIONS

MOST_UNSENT = 4  # a worker that is more exchanges ahead of a receiver waits for it
MOST_UNSENT_BYTES = 8 << 20  # it also does so while more than this is waiting to be sent
NCCL_MESSAGES = 8  # NCCL runs one exchange after the other, so each costs the link's latency


class Reuse(Enum):
    """What a mean may do with its vector."""

    NONE = "read it before the call returns"
    GIVEN_UP = "also overwrite it, until the mean has been awaited"
    SCRATCH = "anything, at any time"


class Transport(Protocol):
    """Carries one worker's messages. An operation starts at once, and all workers start theirs in the same order."""

    @property
    def absent(self) -> Collection[int]:
        """The workers that are known to be gone."""

    @property
    def most_messages(self) -> int | None:
        """Its own limit for each phase of a compressed mean. It is the same on all workers."""

    def check(self, tensors: Sequence[Vector], group: Group, since: Since, of: str) -> None:
        """Leave the training if a mean of these values would ruin the others, and they can go on alone."""

    def mean(self, x: Vector, group: Group, *, reuse: Reuse = Reuse.NONE) -> Request[Vector]:
        """Start a mean. It is the same on all who stay."""

    def gather(self, payload: Payload, group: Group) -> Handle[dict[int, Payload]]:
        """Send a payload to all members. All who stay get those of the same senders, their own included."""

    def exchange(
        self, outgoing: Mapping[int, Payload], incoming: Collection[int], like: Payload | None
    ) -> Request[dict[int, Payload]]:
        """Start the worker's next exchange. It may omit senders."""

    async def complete(self, attempt: Attempt, group: Group, memory: Memory) -> Vector:
        """Take a compressed mean. If a member fails, restore the `memory` and make another attempt without it."""

    def drain(self) -> None:
        """Wait until the others need nothing more from this worker for the operations that it has started."""

    def close(self) -> None: ...


class MeanRequest(Request[Vector]):
    """The mean of a vector over a group. The all-reduce starts at once."""

    def __init__(self, worker: Any, x: Vector, group: Group, reuse: Reuse = Reuse.NONE) -> None:
        wire: Wire = worker.wire
        workers, length, device = len(group.ranks), x.numel(), x.device
        into = None if reuse is Reuse.NONE else x
        share = wire.copied_share(x) if into is None else wire.share(x).to(wire.mesh.home(device))
        wire.sit_out_pause()
        parts = [share, *wire.padding([share])]
        works = [work for part in parts if (work := _start_sum(part, group, worker.mesh)) is not None]
        worker.breakdown.bytes_sent += sum(all_reduce_bytes(part.nbytes, workers) for part in parts)

        def mean() -> Vector:  # must not refer to `self`, so that __del__ runs as soon as the handle is dropped
            wait_for(works)
            share.div_(workers)
            return wire.gathered(share, length).to(device) if into is None else wire.gather_into(into, share)

        super().__init__(lambda: wire.timed(mean))
        self.worker, self.works, self.is_awaited = worker, works, False

    @property
    def arrived(self) -> bool:
        return self._wait is None or self.worker.wire.agreed(all(work.is_completed() for work in self.works))

    def __await__(self) -> Generator[Request[Vector], Vector, Vector]:
        self.is_awaited = True
        return (yield self)

    def __del__(self) -> None:
        self.worker.dropped_a_mean |= not self.is_awaited


def _start_sum(x: Vector, group: Group, mesh: Mesh) -> Work | None:
    if not mesh.keeps(group):
        return DirectSum(x, group, mesh)
    work: Work | None = dist.all_reduce(x, group=mesh.across(group), async_op=True)
    return work


class GroupTransport:
    """The `Transport` of runs that cannot lose a worker: gloo or NCCL."""

    absent = ()

    def __init__(self, worker: Member, wire: Wire) -> None:
        self.worker, self.wire = worker, wire
        self.outbox: deque[Unsent] = deque()
        self.most_messages = None if wire.mesh.host_staged else NCCL_MESSAGES

    def check(self, tensors: Sequence[Vector], group: Group, since: Since, of: str) -> None:
        """No worker can leave a process group."""

    def mean(self, x: Vector, group: Group, *, reuse: Reuse = Reuse.NONE) -> MeanRequest:
        return MeanRequest(self.worker, x, group, reuse)

    def gather(self, payload: Payload, group: Group) -> Handle[dict[int, Payload]]:
        return Member.gather(self.worker, payload, group)

    def exchange(self, outgoing: Mapping[int, Payload], incoming: Collection[int], like: Payload | None) -> Exchange:
        SUSPENSIONS.make_known()
        self.wire.sit_out_pause()
        self._wait_for_receivers()
        exchange = Exchange(self.wire, outgoing, incoming, like, self.worker.exchanges)
        self.outbox.append(exchange.unsent)
        return exchange

    def _wait_for_receivers(self) -> None:
        """Gloo holds a message until we wait for it. Exchanges that are still under way on purpose do not count."""
        while self.outbox and self.outbox[0].is_over:
            over = [each.nbytes for each in self.outbox if each.is_over]
            if len(over) < MOST_UNSENT and sum(over) <= MOST_UNSENT_BYTES:
                return
            self.wire.timed(lambda: wait_for(self.outbox.popleft().works))

    async def complete(self, attempt: Attempt, group: Group, memory: Memory) -> Vector:
        return await attempt(group)

    def drain(self) -> None:
        while self.outbox:
            wait_for(self.outbox.popleft().works)

    close = drain
