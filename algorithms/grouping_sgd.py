"""Grouping-SGD: each group steps together, at its own pace. Jiang et al., CCGRID 2019 (no arXiv number).

This follows the paper's abstract. A group's workers compute gradients at the same x. The group's first worker averages
them to g and acts like a worker of asynchronous SGD (arXiv:1611.04581):

    push g ;  the server: x~ <- x~ - lr step(g), at once ;  fetch x~, for the whole group

The paper has several layers of servers and forms groups by measured speed. Here there is one layer, and you list the
workers of similar speed in `groups`.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from typing import ClassVar, Literal

from distsgd.algorithms import downpour
from distsgd.algorithms.hier_avg import check_groups, group_of
from distsgd.algorithms.worker import Vector, Worker
from distsgd.errors import ConfigError

SERVED = downpour.Downpour(n_push=1, n_fetch=1)


@dataclass
class State(downpour.State):
    members: list[int] | None = None  # the ranks that the group's first worker still waits for


@dataclass
class GroupingSGD:
    """The module's docstring gives the update rule.

    Args:
        S: workers per group, with adjacent ranks; null: one group per node.
        groups: the ranks of each group, instead of S.
    """

    S: int | None = None
    groups: list[list[int]] | None = None

    topology: ClassVar[Literal["none"]] = "none"
    synchronous: ClassVar[bool] = False
    weak_on_text = "stale gradients", "async_local_sgd"

    def __post_init__(self) -> None:
        if self.S is not None and self.groups is not None:
            raise ConfigError("algorithm.S", self.S, "algorithm.groups also sets the groups", "leave one of them out")

    def check(self, workers: int) -> None:
        check_groups(workers, self.S)
        if self.groups is not None and sorted(rank for group in self.groups for rank in group) != [*range(workers)]:
            raise ConfigError("algorithm.groups", self.groups, f"must have each rank from 0 to {workers - 1} once")

    def mine(self, worker: Worker) -> Sequence[int]:
        """Return the ranks of the worker's group. The first one talks to the server."""
        if self.groups is None:
            return group_of(worker, self.S).ranks
        return next(group for group in self.groups if worker.rank in group)

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s = worker.restore(State(worker.initial()))
        first, *members = self.mine(worker)
        if s.members is None:
            s.members = members if worker.rank == first else []
        while (has_work := await worker.has_work()) or s.members:
            g = worker.prepared(s.x, await worker.gradient(s.x)) if has_work else None
            if worker.rank == first:
                if not await self.lead(worker, s, g):
                    break
            else:
                worker.send(first, "gradient", (g, 1.0))
                answer = await worker.receive(first, "model", like=(s.x,))
                s.x = s.x if answer is None else answer[0]
            if has_work:
                yield s.x
        if worker.rank != first:
            worker.send(first, "gradient", (s.x, 0.0))  # 0.0 says that this worker has finished
        await worker.leave()

    async def lead(self, worker: Worker, s: State, g: Vector | None) -> bool:
        """Take a step along the group's mean gradient. Return False if no member had a gradient."""
        assert s.members is not None
        with_work, gradients = [], int(g is not None)
        for member in list(s.members):
            answer = await worker.receive(member, "gradient", like=(s.x, 0.0))
            if answer is not None and answer[1]:
                with_work.append(member)
                gradients += 1
                g = answer[0] if g is None else g + answer[0]
            elif answer is not None:
                s.members.remove(member)
        if g is None:
            return False
        s.a = g / gradients
        SERVED.push(worker, s, True)
        await SERVED.fetch(worker, s)
        for member in with_work:
            worker.send(member, "model", (s.x,))
        return True

    def serve(self, worker: Worker) -> AsyncGenerator[Vector]:
        return SERVED.serve(worker)
