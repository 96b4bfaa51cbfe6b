"""A `Stepper` whose means and exchanges leave out the workers that are gone.

A worker that the others have excluded ends its step alone. So no exception interrupts the user's loop.
"""

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from distsgd.algorithms.worker import Group, Vector
from distsgd.core.elastic.membership import Membership
from distsgd.errors import LoopError, RunFailedError
from distsgd.own_loop.reduction import Reducer, Reduction
from distsgd.own_loop.stepper import Boundary, Stepper
from distsgd.own_loop.watch import NoWatch, Watch
from distsgd.own_loop.worker import Checksums, LoopWorker
from distsgd.own_loop.wrappers import Wrappers
from distsgd.runner.runtimes.elastic.worker import Communicating


class TeamWorker(LoopWorker, Communicating):  # type: ignore[misc]
    has_team = False
    takes_part = False  # it is at the same place in the loop as the others

    def enter(self, team: Membership) -> None:
        super().enter(team)
        self.has_team = team.may_be_alone = True

    def leave_team(self) -> None:
        if self.has_team:
            self.team.close()
        self.has_team = self.takes_part = False
        self._exchanges.clear()

    def mean_of(self, x: Vector, group: Group) -> Any:
        return Communicating.mean_of(self, x, group)

    def uncounted_mean(self, x: Tensor, of_processes: bool = False) -> Tensor:
        x = x.to(torch.promote_types(x.dtype, torch.float32), copy=True)
        if not self.takes_part:
            return x
        _, total, present = self.sums.of(x, self.everyone.ranks, self.step)
        return total.to(x.device) / len(present)

    def table_of(self, row: Sequence[int], step: int) -> dict[int, list[int]]:
        """Return the row of each worker that is present, by rank."""
        table = torch.zeros(self.size, len(row), dtype=torch.int64)
        table[self.rank] = torch.tensor(row)
        _, total, present = self.sums.of(table.flatten(), self.everyone.ranks, step)
        return {rank: total.view_as(table)[rank].tolist() for rank in present}

    def of_first(self, x: Tensor, of_processes: bool) -> Tensor:
        first = min(self.table_of([0], self.step))
        own = x.view(torch.uint8) * (self.rank == first)
        _, total, present = self.sums.of(own, self.everyone.ranks, self.step)
        return total.to(x.device).view(x.dtype) if first in present else x

    def tables(self, own: Checksums) -> dict[int, Checksums]:
        if not self.takes_part or not own:
            return {self.rank: own}
        rows = self.table_of([number for pair in own.values() for number in pair], self.step)
        return {rank: dict(zip(own, zip(row[::2], row[1::2], strict=True), strict=True)) for rank, row in rows.items()}


class Summed(Reducer):
    """Averages all gradients at the end of the backward pass."""

    def __init__(self, worker: TeamWorker, group: Group) -> None:
        self.worker, self.group = worker, group

    def end(self, missing: Sequence[Tensor]) -> None:
        worker, flat = self.worker, self.worker.inner.flat
        with torch.no_grad():
            mean = worker.sum_of(flat.gradient(), self.group, "gradient", ahead=1).total
            flat.swap_gradients(flat.as_gradients(mean.to(flat.device), copy=True))


class TeamReduction(Reduction):
    worker: TeamWorker
    replaces_ddp = False  # that needs a process group

    def _new_reducer(self) -> Reducer:
        return Summed(self.worker, Group(self._workers))

    def _count_bytes(self) -> None:
        """Do nothing: the sum counts its own bytes."""


class TeamWatch(NoWatch):
    """The team has its own heartbeats."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, RunFailedError):
            raise LoopError(str(error)) from error


class TeamStepper(Stepper):
    """Starts the method only when the worker has joined a team."""

    worker: TeamWorker
    exchanges = 0  # the worker's count at the boundary
    has_met = False  # the last step had a mean over all workers

    def _connect(self, wrappers: Wrappers) -> tuple[Watch, Reduction]:
        watch, worker = TeamWatch(), self.worker
        reduction = TeamReduction(self.flat.parameters, worker.mesh, worker.wire, watch, wrappers)
        reduction.worker = worker
        return watch, reduction

    def prepare(self, boundary: Boundary) -> None:
        self._boundary, self.worker.step, self.before_loading = boundary, boundary.steps, None

    def _mark_boundary(self) -> None:
        super()._mark_boundary()
        self.exchanges, self.has_met, self.worker.has_met = self.worker.exchanges, self.worker.has_met, False

    def close(self, drain: bool = True) -> None:
        super().close(drain=False)
        self.worker.leave_team()
