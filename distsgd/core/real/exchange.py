"""One neighbour exchange between real processes."""

from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Protocol

import torch
import torch.distributed as dist
from torch import Tensor

from distsgd.algorithms.compression.declared import counted_as, counted_bytes
from distsgd.algorithms.worker import Payload
from distsgd.core.real.driver import Request
from distsgd.core.real.mesh import Mesh
from distsgd.core.real.wire import Share, Wire
from distsgd.core.staging import to_host
from distsgd.core.vectors import as_it_is

Works = list[dist.Work]
MOST_PARTS = 8  # tags per exchange: one for each vector, one for all scalars, and one for the padding
TAGS = 1 << 31  # gloo takes no larger ones


@dataclass
class Unsent:
    """The sends of an exchange, which may last longer than its receives."""

    works: Works
    nbytes: int
    is_over: bool  # the exchange has been awaited, or has nothing to receive


class Work(Protocol):
    """An operation that is under way."""

    def wait(self) -> object: ...
    def is_completed(self) -> bool: ...


def wait_for(works: Sequence[Work]) -> None:
    for work in works:
        work.wait()


def post(operations: list[tuple[bool, Tensor, int, int]], mesh: Mesh) -> tuple[Works, Works, Works]:
    """Start each (is_send, tensor, peer, tag). Return gloo's receives, gloo's sends and NCCL's batch."""
    group = mesh.neighbours or dist.group.WORLD
    receives: Works = []
    sends: Works = []
    batch = []
    for is_send, part, peer, tag in operations:
        assert group is not None
        if not part.is_cpu:
            batch.append(dist.P2POp(dist.isend if is_send else dist.irecv, part, peer, group, tag))
        else:  # gloo has no batches, so torch's checks of a batch would only take time
            start, works = (group.send, sends) if is_send else (group.recv, receives)
            works.append(start([part], dist.get_group_rank(group, peer), tag))
    return receives, sends, dist.batch_isend_irecv(batch) if batch else []


class Exchange(Request[dict[int, Payload]]):
    """The handle that `Worker.exchange` returns. All its sends and receives are posted at once."""

    def __init__(
        self,
        wire: Wire,
        outgoing: Mapping[int, Payload],
        incoming: Collection[int],
        like: Payload | None,
        sequence: int,
    ) -> None:
        super().__init__(lambda: wire.timed(self._receive))
        layout = like if like is not None else next(iter(outgoing.values()))
        self.wire = wire
        self.device = next((part.device for part in layout if isinstance(part, Tensor)), torch.device("cpu"))
        self.layout = [part.numel() if isinstance(part, Tensor) else None for part in layout]
        payloads = {id(payload): payload for payload in outgoing.values()}  # neighbours often share one
        packed = dict(zip(payloads, self._pack([*payloads.values()]), strict=True))
        self.sent = {j: packed[id(payload)] for j, payload in outgoing.items()}
        example = packed.get(id(layout)) or self._pack([layout])[0]
        self.received = {j: [counted_as(torch.empty_like(part), part) for part in example] for j in incoming}
        self.watched: Future[None] | None = None
        padding = wire.padding(example[: len(example) - (None in self.layout)])  # the scalars get no padding
        operations = [
            (is_send, part, wire.mesh.peer(j), (sequence * MOST_PARTS + place) % TAGS)
            # Post receives first. Otherwise gloo's go-ahead to a sender queues behind our own outgoing data.
            for is_send, messages in ((False, self.received), (True, self.sent))
            for j, parts in messages.items()
            for place, part in enumerate([*parts, *padding])
        ]
        assert all(len(parts) < MOST_PARTS for parts in self.received.values()), "tags of two exchanges would collide"
        self.receives, self.sends, self.batch = post(operations, wire.mesh)
        held = sum(part.nbytes for parts in packed.values() for part in parts)
        self.unsent = Unsent(self.sends, held, is_over=not incoming)
        wire.breakdown.bytes_sent += sum(counted_bytes(x) for parts in self.sent.values() for x in [*parts, *padding])

    def _pack(self, payloads: Sequence[Payload]) -> list[list[Tensor]]:
        """Return each payload's tensors: a copy of this process's share of each vector, then all scalars as float64.

        Scalars always travel between hosts. Reading them from a GPU would make the host wait for it in every step.
        """
        shares = [self.wire.share(x) for payload in payloads for x in payload if isinstance(x, Tensor)]
        is_staged = self.wire.mesh.host_staged and not all(x.is_cpu for x in shares)
        copies, packed = iter(to_host(shares) if is_staged else map(as_it_is, shares)), []
        for payload in payloads:
            packed.append([counted_as(next(copies), part) for part in payload if isinstance(part, Tensor)])
            if scalars := [part for part in payload if not isinstance(part, Tensor)]:
                packed[-1].append(torch.tensor(scalars, dtype=torch.float64, device="cpu"))
        return packed

    def _unpack(self) -> dict[int, Payload]:
        lengths = [length for length in self.layout if length is not None]
        found = [pair for parts in self.received.values() for pair in zip(parts, lengths, strict=False)]
        vectors, payloads = iter(self.wire.assembled([Share(*pair, self.device) for pair in found])), {}
        for j, parts in self.received.items():
            scalars = iter(parts[-1].tolist() if None in self.layout else [])
            payloads[j] = tuple(next(scalars if length is None else vectors) for length in self.layout)
        return payloads

    def _receive(self) -> dict[int, Payload]:
        if self.watched is not None:
            self.watched.result()
        else:
            wait_for(self.receives)
        wait_for(self.batch)  # only the GPU waits for NCCL
        self.unsent.is_over = True
        return self._unpack()

    @property
    def arrived(self) -> bool:
        if self._wait is None:
            return self.wire.agreed(True)
        self.watched = self.watched or self.wire.watcher.submit(wait_for, self.receives)
        return self.wire.agreed(self.watched.done() and all(work.is_completed() for work in self.batch))
