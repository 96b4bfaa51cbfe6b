"""Sources of gradients for the event engine's workers: a backend, or none in a timing-only run.

A worker calls `begin` when it asks for a gradient, and `result` when the virtual clock says that it is ready.
A gradient depends only on (x, rank, draw) and on that rank's buffers, so the order of computing does not matter.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from torch import Tensor

from distsgd.algorithms.worker import Layer, Plus, Vector
from distsgd.core.member import Buffers
from distsgd.core.stand_in import STAND_IN
from distsgd.core.torch_shortcuts import keep_shared
from distsgd.core.vectors import as_it_is, snapshot
from distsgd.runner.data.dataset import Batches
from distsgd.runner.problems.problem import copied
from distsgd.runner.simulator.gradients.backend import Backend
from distsgd.runner.simulator.gradients.loop import Loop
from distsgd.runner.simulator.gradients.replicas import Replicas
from distsgd.runner.simulator.gradients.team import Process, Team

Gradients = tuple[Sequence[Tensor], Sequence[Vector]]  # a loss () and a gradient (d,) for each GPU of a worker


class Work(Protocol):
    def result(self) -> Gradients: ...


class Source:
    """Computes gradients for virtual workers. The defaults suit a source without state."""

    def begin(self, x: Vector, ranks: Sequence[int], slot: int, draw: int, plus: Plus | None = None) -> Work:
        """Request a gradient at x on each GPU in `ranks`, for mini-batch number `draw` of worker `slot`."""
        raise NotImplementedError

    def forget(self, ranks: Sequence[int]) -> None:
        """Cancel the requests of these ranks."""

    def buffers_of(self, ranks: Sequence[int]) -> list[Buffers]:
        """Return copies of these ranks' buffers."""
        return []

    def set_buffers(self, ranks: Sequence[int], buffers: list[Buffers]) -> None:
        """Give these ranks copies of the buffers."""


UNKNOWN_LAYERS = [Layer(f"layer {place}", (100,), slice(100 * place, 100 * place + 100)) for place in range(100)]


class NoGradients(Source):
    """The source for timing-only runs."""

    def begin(self, x: Vector, ranks: Sequence[int], slot: int, draw: int, plus: Plus | None = None) -> Work:
        return self

    def result(self) -> Gradients:
        return (), (STAND_IN,)  # type: ignore[return-value]


@dataclass
class Echo(Source):
    """Its gradient at x is x."""

    x: Any = None

    def begin(self, x: Vector, ranks: Sequence[int], slot: int, draw: int, plus: Plus | None = None) -> Work:
        return Echo(x)

    def result(self) -> Gradients:
        return (), (self.x,)


@dataclass(slots=True, eq=False)
class _Job:
    """The gradient of one GPU."""

    x: Vector
    process: Process
    draw: int
    done: tuple[Tensor, Vector] | None = None
    plus: Plus | None = None


@dataclass(slots=True)
class _WorkerJobs:
    pool: Pool
    jobs: list[_Job]

    def result(self) -> Gradients:
        if self.jobs[0].done is None:
            self.pool.compute()
        losses, gradients = zip(*(job.done for job in self.jobs if job.done is not None), strict=True)
        return losses, gradients


class Pool(Source):
    """Waits until one gradient is due, then lets the backend compute all that were requested.

    Only virtual time decides which gradients share a call, so a run is reproducible.
    """

    def __init__(self, replicas: Replicas, batches: Sequence[Batches], backend: Backend) -> None:
        self.replicas, self.batches, self.backend = replicas, batches, backend
        self.waiting: list[_Job] = []

    def begin(self, x: Vector, ranks: Sequence[int], slot: int, draw: int, plus: Plus | None = None) -> Work:
        jobs = []
        for lane, rank in enumerate(ranks):
            own = x if len(ranks) == 1 else as_it_is(x)  # two threads must not read the same tensor
            process = Process(self.replicas, rank, self.batches[slot * len(ranks) + lane], (slot, lane))
            jobs.append(_Job(own, process, draw, plus=plus and snapshot(plus)))
        self.waiting += jobs
        return _WorkerJobs(self, jobs)

    def forget(self, ranks: Sequence[int]) -> None:
        self.waiting = [job for job in self.waiting if job.process.rank not in ranks]

    def buffers_of(self, ranks: Sequence[int]) -> list[Buffers]:
        return [copied(self.replicas.buffers[rank]) for rank in ranks if self.replicas.buffers]

    def set_buffers(self, ranks: Sequence[int], buffers: list[Buffers]) -> None:
        for rank, each in zip(ranks if buffers else (), buffers, strict=True):
            self.replicas.buffers[rank] = copied(each)

    def compute(self) -> None:
        while self.waiting:  # a rank's gradients take turns, because each changes its buffers
            firsts = {job.process.rank: job for job in reversed(self.waiting)}
            jobs = [job for job in self.waiting if firsts[job.process.rank] is job]
            self.waiting = [job for job in self.waiting if firsts[job.process.rank] is not job]
            self._compute(sorted(jobs, key=lambda job: job.process.rank) if self.backend.is_rowwise_exact else jobs)

    def _compute(self, jobs: list[_Job]) -> None:
        rows = self.backend.rows
        calls = [jobs[at : at + rows] for at in range(0, len(jobs), rows)]
        threads = min(self.replicas.threads, len(calls))
        queue = deque([*calls, *[None] * threads])  # each None stops one thread
        with keep_shared(job.x for job in jobs if threads > 1):
            self.replicas.map(self._drain, [queue] * threads)

    def _drain(self, queue: deque[list[_Job] | None]) -> None:
        while jobs := queue.popleft():
            team, draws = Team([job.process for job in jobs]), [job.draw for job in jobs]
            backend = Loop.adding(team, [job.plus for job in jobs]) if any(job.plus for job in jobs) else self.backend
            for job, done in zip(jobs, backend.separately([job.x for job in jobs], team, draws), strict=True):
                job.done = done
