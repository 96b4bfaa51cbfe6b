"""Gradients and means on the virtual cluster: when they are ready, and what their values are."""

from __future__ import annotations

import weakref
from collections.abc import Generator, Sequence
from functools import partial
from typing import Any, Protocol

from torch import Tensor

from distsgd.algorithms.worker import Group, Plus, Vector
from distsgd.core.accounting import all_gather_bytes
from distsgd.core.member import share_of
from distsgd.core.torch_shortcuts import version
from distsgd.core.vectors import as_it_is, refuse_changed
from distsgd.runner.cluster.cost import reduced_at
from distsgd.runner.simulator.events.engine import Engine, Pending
from distsgd.runner.simulator.events.hardware import Hardware
from distsgd.runner.simulator.gradients.sources import Work

Collectives = dict[tuple[str, Group], list["Collective"]]  # (kind, group) -> those in progress, oldest first


class Owner(Protocol):
    """What the handles in this module use of the `VirtualWorker` that made them."""

    rank: int
    step: int
    breakdown: Any
    engine: Engine
    losses: Sequence[Tensor]
    mean: tuple[Vector, Vector] | None
    dropped_a_mean: bool

    @property
    def cluster(self) -> Hardware: ...
    @property
    def is_paused(self) -> bool: ...
    def begin_gradient(self, x: Vector, again: bool, plus: Plus | None) -> tuple[Work, float]: ...
    def measure(self, g: Vector) -> None: ...
    def join(self, kind: str, handle: ReducedGradient | Reduction, overlaps: bool = False) -> Collective: ...


class Gradient(Pending[Vector]):
    """The gradient of a worker with one GPU. It starts when it is awaited, and computes for `seconds`."""

    __slots__ = ("again", "begun_s", "due_s", "paused_s", "plus", "seconds", "version", "work", "worker", "x")

    def __init__(self, worker: Owner, x: Vector, again: bool, plus: Plus | None) -> None:
        super().__init__()
        self.plus = plus
        self.worker, self.x, self.version, self.again = worker, x, version(x), again
        self.paused_s = 0.0  # the length of the pauses that are already counted as waiting

    def begin(self) -> None:
        refuse_changed(self.x, self.version)
        self.begun_s = self.worker.engine.now
        self.work, self.seconds = self.worker.begin_gradient(self.x, self.again, self.plus)
        self.go_on(self.seconds)

    def go_on(self, seconds: float) -> None:
        """Schedule the result of a computation that takes this long."""
        self._finish_at(self.begun_s + seconds)

    def __await__(self) -> Generator[Any, None, Vector]:
        if not self.done:
            self.begin()
            yield self
            self.worker.measure(self.value)
        return self.value

    def _finish_at(self, time_s: float) -> None:
        self.due_s = time_s
        self.worker.engine.at(time_s, Gradient.finish, self)

    def stood_still(self, since_s: float) -> None:
        now = self.worker.engine.now
        self.paused_s += now - since_s
        self.worker.breakdown.wait_s += now - since_s  # or the pause would count as computing
        self._finish_at(max(now, self.due_s + now - since_s))

    def finish(self) -> None:
        worker = self.worker
        if self.due_s != worker.engine.now or self.task is None or worker.is_paused:
            return  # the gradient was postponed, or the worker is dead or paused
        worker.losses, parts = self.work.result()
        self.complete(parts[0] if len(parts) == 1 else mean_gradient(parts))

    def describe(self) -> str:
        return f"its gradient number {self.worker.step}"


class AveragedGradient(Gradient):
    """A gradient averaged over the GPUs of one worker. The time after the computation counts as waiting."""

    __slots__ = ("workers",)

    def __await__(self) -> Generator[Any, None, Vector]:
        if not self.done:
            self.begin()
            worker = self.worker
            try:
                yield self
            finally:  # the wait also counts if the worker dies
                if (waited_s := worker.engine.now - self.begun_s - self.seconds - self.paused_s) > 0:
                    worker.breakdown.wait_s += waited_s
            worker.measure(self.value)
            cluster = worker.cluster
            worker.breakdown.bytes_sent += cluster.reduction_bytes(
                cluster.vector_bytes, self.workers, cluster.gpus_per_worker
            )
        return self.value

    def go_on(self, seconds: float) -> None:
        self._finish_at(self.begun_s + self.worker.cluster.node_gradient_s(seconds))
        self.workers: tuple[int, ...] = (self.worker.rank,)


class ReducedGradient(AveragedGradient):
    """A gradient averaged over all GPUs of a group, bucket by bucket during the backward pass."""

    __slots__ = ("collective", "group")

    def __init__(self, worker: Owner, x: Vector, again: bool, plus: Plus | None, group: Group) -> None:
        super().__init__(worker, x, again, plus)
        self.group = group

    def go_on(self, seconds: float) -> None:
        self.collective = self.worker.join("gradient", self)
        self.workers = self.group.ranks

    def stood_still(self, since_s: float) -> None:
        if since_s < self.begun_s + self.seconds + self.paused_s:  # it was computing, not waiting for others
            self.paused_s += self.worker.engine.now - since_s
            self.worker.breakdown.wait_s += self.worker.engine.now - since_s
        self.collective.stood_still(self.worker.rank, since_s)

    def parts(self) -> Sequence[Vector]:
        self.worker.losses, gradients = self.work.result()
        return gradients

    def describe(self) -> str:
        return self.collective.describe()


class Reduction(Pending[Vector]):
    """The handle that `Worker.all_reduce` returns. Unless it is awaited at once, it overlaps with computation."""

    __slots__ = ("__weakref__", "begun_s", "collective", "group", "is_awaited", "worker", "x")
    seconds = 0.0  # unlike a gradient, x needs no computation

    def __init__(self, worker: Owner, x: Vector, group: Group) -> None:
        super().__init__()
        self.worker, self.x, self.group = worker, x, group
        self.begun_s, self.is_awaited = worker.engine.now, False
        self.collective: Collective | None = None
        worker.cluster.has_means = True
        worker.breakdown.bytes_sent += worker.cluster.reduction_bytes(worker.cluster.bytes_of(x), group.ranks)
        worker.engine.at(worker.engine.now, Reduction._overlap, weakref.ref(self))  # weak, so that __del__ runs at once

    def __del__(self) -> None:
        self.worker.dropped_a_mean |= not self.is_awaited

    @staticmethod
    def _overlap(reference: weakref.ref[Reduction]) -> None:
        if mean := reference():
            mean.join(ahead=True)

    def join(self, *, ahead: bool = False) -> Collective:
        """Return this mean's collective, joining it on the first call. `ahead` means that nobody awaits it yet."""
        self.collective = self.collective or self.worker.join("mean", self, overlaps=ahead)
        return self.collective

    def __await__(self) -> Generator[Any, None, Vector]:
        is_first, self.is_awaited = not self.is_awaited, True
        worker, cluster = self.worker, self.worker.cluster
        self.join()
        if not self.done:
            begun_s = worker.engine.now
            try:
                yield self
            finally:  # the wait also counts if the worker dies
                worker.breakdown.wait_s += worker.engine.now - begun_s
        if is_first and cluster.gpus_per_worker > 1:
            worker.breakdown.bytes_sent += all_gather_bytes(cluster.bytes_of(self.x), cluster.gpus_per_worker)
        return self.value

    @property
    def arrived(self) -> bool:
        self.worker.cluster.was_watched = True
        return self.done

    def stood_still(self, since_s: float) -> None:
        self.join().stood_still(self.worker.rank, since_s)

    def parts(self) -> Sequence[Vector]:
        return (self.x,)

    def describe(self) -> str:
        return self.join().describe()


class Collective:
    """One all-reduce of the kind "gradient" or "mean". Its end time is computed when the last member has joined."""

    def __init__(self, cluster: Hardware, table: Collectives, kind: str, group: Group) -> None:
        self.cluster, self.table, self.kind, self.group = cluster, table, kind, group
        self.joined: dict[int, ReducedGradient | Reduction] = {}
        self.due_s: float | None = None
        self._latest_s = 0.0  # the latest end that was ever expected
        self.delay_s = 0.0  # the extra time from sharing the links with overlapped means
        self.pauses: list[tuple[int, float, float]] = []  # (rank, from, until)
        self.overlaps = False  # some member computes meanwhile

    def join(self, member: ReducedGradient | Reduction, overlaps: bool) -> None:
        self.joined[member.worker.rank] = member
        self.overlaps |= overlaps
        if len(self.joined) < len(self.group.ranks):
            return
        end_s, cluster = self._end_s(), self.cluster
        shares_links = self.kind == "mean" and (self.overlaps or cluster.sharing.flows)
        if shares_links and cluster.sharing.begin(self, self.group.ranks, end_s - cluster.engine.now, self._finish_at):
            return
        self._finish_at(end_s)
        if self.kind == "gradient" and cluster.has_means:
            alone_s = sum(cluster.network.all_reduce_s(self.group.ranks, size, end_s) for size, _ in cluster.buckets)
            cluster.engine.at(max(cluster.engine.now, end_s - alone_s), self._share_links, alone_s)

    def _share_links(self, alone_s: float) -> None:
        """Delay a gradient whose transfer starts now, if overlapped means use the same links."""
        cluster, ranks = self.cluster, self.group.ranks
        if self.due_s is not None and cluster.sharing.flows and len(cluster.network.nodes_of(ranks)) > 1:
            self.delay_s = cluster.sharing.passing_s(ranks, cluster.engine.now, alone_s) - alone_s
            self._finish_at(self.due_s + self.delay_s)

    def _finish_at(self, time_s: float) -> None:
        self.due_s, self._latest_s = time_s, max(time_s, self._latest_s)
        self.cluster.engine.at(time_s, Collective.finish, self)

    def stood_still(self, rank: int, since_s: float) -> None:
        """Postpone the end, because a member was paused from `since_s` until now."""
        now = self.cluster.engine.now
        self.pauses.append((rank, since_s, now))
        if self in self.cluster.sharing.flows:
            assert self.due_s is not None
            self.cluster.sharing.stood_still(self, since_s, min(now, self.due_s))
        elif self.due_s is not None:
            self._finish_at(max(self._end_s() + self.delay_s, now))

    def _end_s(self) -> float:
        cluster, ranks, members = self.cluster, list(self.joined), self.joined.values()
        pauses = sorted((since_s, until_s, ranks.index(rank)) for rank, since_s, until_s in self.pauses)
        if self.kind == "mean":
            share = max(share_of(member.x, cluster.own_bytes) for member in members)
            buckets, duration = [(share * cluster.vector_bytes, 1.0)], partial(cluster.network.mean_s, self.group.ranks)
        else:
            buckets, duration = cluster.buckets, partial(cluster.network.all_reduce_s, self.group.ranks)
        return reduced_at(buckets, duration, [m.begun_s for m in members], [m.seconds for m in members], pauses)

    def finish(self) -> None:
        if self.due_s != self.cluster.engine.now or any(member.worker.is_paused for member in self.joined.values()):
            return  # the end was postponed, or a member is dead or paused
        if self._latest_s > self.due_s:  # another mean has left the links, so a later event still holds the vectors
            self.cluster.engine.withdraw(self)
        self.due_s = None
        self.table[self.kind, self.group].remove(self)
        if not self.table[self.kind, self.group]:
            del self.table[self.kind, self.group]
        self.cluster.sharing.end(self)
        members = [self.joined[rank] for rank in self.group.ranks if rank in self.joined]
        parts = [part for member in members for part in member.parts()]
        mean = mean_gradient(parts) if self.kind == "gradient" else mean_vector(parts)
        copies = [as_it_is(mean) for _ in members]
        for member, own in zip(members, copies, strict=True):
            if self.kind == "gradient" and isinstance(mean, Tensor):
                member.worker.mean = own, mean
            member.complete(own)

    def leave(self, rank: int) -> None:
        """Remove a member that has died."""
        if self.joined.pop(rank, None) is not None:
            self.cluster.sharing.end(self)
            self.due_s = None
            self.pauses = [pause for pause in self.pauses if pause[0] != rank]

    def describe(self) -> str:
        missing = [rank for rank in self.group.ranks if rank not in self.joined]
        who = ", ".join(map(str, missing[:8])) + (", ..." if len(missing) > 8 else "")
        return f"the {self.kind} of {len(self.group.ranks)} workers; still waiting for: {who or 'nobody'}"


def mean_gradient(parts: Sequence[Vector]) -> Vector:
    """Scale each part and then add them in order, which rounds as DDP does."""
    share = 1 / len(parts)
    mean = parts[0] * share
    if isinstance(mean, Tensor):
        for part in parts[1:]:
            mean.add_(part * share)
    return mean


def mean_vector(parts: Sequence[Vector]) -> Vector:
    """Add the parts in order and then divide, which rounds as `ProcessWorker.all_reduce` does."""
    if len(parts) == 1 or not isinstance(parts[0], Tensor):
        return parts[0]
    total = parts[0] + parts[1]
    for part in parts[2:]:
        total.add_(part)
    return total.div_(len(parts))
