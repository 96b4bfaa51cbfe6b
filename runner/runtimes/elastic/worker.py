"""A `ProcessWorker` whose means and exchanges leave out the workers that are gone."""

from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.futures import Future
from torch.nn.parallel import DistributedDataParallel

from distsgd.algorithms.worker import Group, Payload, Vector
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.sums import Kind, Sum, Sums
from distsgd.core.real.driver import Request
from distsgd.core.real.mesh import Mesh
from distsgd.runner.runtimes.real.processes import ProcessWorker


class Alone(Mesh):
    """The place of a worker whose process group holds only itself."""

    def __init__(self, rank: int, workers: int) -> None:
        self.rank = self.worker = rank
        self.ranks = self.workers = workers
        self.per_worker, self.local_rank, self.servers, self.is_server, self.host_staged = 1, 0, 0, False, True
        self.inside = self.training = None

    def across(self, group: Group) -> dist.ProcessGroup:
        return None  # type: ignore[return-value]


class Exchange(Request[dict[int, Payload]]):
    """An exchange that omits the senders that are gone, or that were past it before they knew of this worker."""

    def __init__(self, worker: "Communicating", incoming: Collection[int], device: torch.device) -> None:
        super().__init__(self._receive)
        self.worker, self.team, self.incoming, self.device = worker, worker.team, incoming, device
        self.number = worker.exchanges
        worker.awaited.add(self.number)

    def _find(self) -> dict[int, list[Any]] | None:
        members, key = self.team.current().members, ("exchange", self.number)
        peers = {rank: self.team.links.peer(members[rank]) for rank in self.incoming if rank in members}
        if any(key not in peer.inbox and peer.status.get("exchanges", 0) < self.number for peer in peers.values()):
            return None
        return {rank: peer.inbox[key] for rank, peer in peers.items() if key in peer.inbox}

    def _receive(self) -> dict[int, Payload]:
        found = self.worker.wire.timed(lambda: self.worker.noting_delay(self.team.wait, self._find, "a neighbour"))
        self.worker.awaited.remove(self.number)
        oldest = min(self.worker.awaited, default=self.worker.exchanges + 1)
        with self.team.changed:  # this also drops what a returning worker has sent too late
            for peer in [*self.team.links.peers.values()]:
                for key in [key for key in peer.inbox if key[0] == "exchange" and key[1] < oldest]:
                    del peer.inbox[key]
        return {rank: tuple(map(self._placed, parts[1 : 1 + parts[0]])) for rank, parts in found.items()}

    def _placed(self, part: Any) -> Any:
        return part.to(self.device) if isinstance(part, Tensor) else part

    @property
    def arrived(self) -> bool:
        with self.team.changed:
            return self._wait is None or self._find() is not None


class Communicating(ProcessWorker):
    """The means and exchanges of a worker in a `Membership`. `DistributedOptimizer` uses them too."""

    team: Membership
    sums: Sums
    has_met = False  # all workers have taken a mean in this step

    def enter(self, team: Membership) -> None:
        self.team, self.sums, self._view = team, Sums(team, self.wire.padding), team.view.number
        self.awaited: set[int] = set()  # the numbers of the exchanges in flight

    @property
    def absent(self) -> Collection[int]:  # type: ignore[override]
        members = self.team.view.members
        return () if len(members) == self.size else [rank for rank in range(self.size) if rank not in members]

    def noting_delay(self, wait: Any, *arguments: Any) -> Any:
        """Call `wait`. If it is the first to end since a worker left or joined, its time is lost to that failure."""
        start_s = self.clock.host_s()
        value = wait(*arguments)
        if self._view != self.team.view.number:
            self._view = self.team.view.number
            self.missed.time_s += self.clock.host_s() - start_s
        return value

    def sum_of(self, x: Tensor, group: Group, kind: Kind = "vector", ahead: int = 0) -> Sum:
        """Take a sum that is a part of training. It belongs to the step that is `ahead` of the worker's count."""
        sent = self.sums.bytes_sent
        result: Sum = self.noting_delay(self.sums.of, x, group.ranks, self.step + ahead, kind)
        self.breakdown.count_sent(self.sums.bytes_sent - sent)
        if len(group.ranks) == self.size:
            self.has_met = True
            self.missed.count(self.step + ahead, [rank for rank in group.ranks if rank not in result.present])
        return result

    def mean_of(self, x: Vector, group: Group) -> Request[Vector]:  # type: ignore[override]
        def mean() -> Vector:  # a method with `goes_on` awaits it at once, so x needs no copy
            result = self.sum_of(x, group)
            return result.total.to(x.device) / len(result.present)

        return Request(lambda: self.wire.timed(mean))

    def exchange(  # type: ignore[override]
        self, outgoing: Mapping[int, Payload], incoming: Collection[int], like: Payload | None = None
    ) -> Exchange:
        self.exchanges += 1
        members, copies = self.team.current().members, dict[int, list[Any]]()
        for rank, payload in outgoing.items():
            if id(payload) not in copies:  # neighbours often share one
                own = [x.to("cpu", copy=True) if isinstance(x, Tensor) else float(x) for x in payload]
                copies[id(payload)] = [len(own), *own, *self.wire.padding(x for x in own if isinstance(x, Tensor))]
            if rank in members:
                self.team.links.send(members[rank], ("exchange", self.exchanges), parts := copies[id(payload)])
                self.breakdown.bytes_sent += sum(getattr(part, "nbytes", 8) for part in parts[1:])
        self.team.exchanges = self.exchanges  # only now, because a heartbeat must not overtake the messages
        self.missed.count(self.step, self.absent)
        return Exchange(self, incoming, self.problem.device)


class ElasticWorker(Communicating):
    """Also averages gradients during the backward pass. DDP only fills the buckets, and a thread sums them."""

    _summing: ThreadPoolExecutor | None = None
    _error: BaseException | None = None
    _is_rehearsing = False

    def _gradient_of(self, x: Vector, number: int, mean_over: Group | None) -> Vector:
        sent = self.breakdown.bytes_sent
        self._bucket_bytes = 0
        g = super()._gradient_of(x, number, mean_over)
        self.breakdown.bytes_sent = sent + self._bucket_bytes
        if (error := self._error) is not None:
            self._error = None
            raise error
        return g

    def _make_reducer(self, group: Group | None) -> DistributedDataParallel:
        reducer = super()._make_reducer(None)
        reducer.register_comm_hook(group, self._reduce)
        if self.step > 1:  # DDP rearranges its buckets after the first pass, and the other workers have done so
            buffers, self._is_rehearsing = self.buffers(), True
            self.problem.backward(self.problem.x0, self.batches(self.step - 1), (), reducer)
            self._is_rehearsing = False
            self.set_buffers(buffers)
        return reducer

    def _reduce(self, group: Group, bucket: dist.GradBucket) -> Future[Tensor]:  # type: ignore[name-defined]
        buffer = bucket.buffer()
        future: Future[Tensor] = Future(devices=[buffer.device] if buffer.is_cuda else None)

        def average() -> None:
            try:
                if self._error is None and not self._is_rehearsing:
                    sent = self.breakdown.bytes_sent
                    buffer.copy_(self.sum_of(buffer, group, "gradient").total)
                    self._bucket_bytes += self.breakdown.bytes_sent - sent
            except BaseException as error:  # DDP would hide its type
                self._error = error
            future.set_result(buffer)

        self._summing = self._summing or ThreadPoolExecutor(1, "sums")
        if bucket.is_last() and bucket.index() == 0:  # there is nothing to overlap with
            self.wire.timed(average)
        else:
            self._summing.submit(average)
        return future

    def close(self) -> None:
        super().close()
        if self._summing is not None:
            self._summing.shutdown()
