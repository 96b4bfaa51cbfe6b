"""Hier-AVG: local averages inside groups, global ones more rarely. Zhou & Cong 2019, arXiv:1903.05133.

P learners form groups of S. The names are the paper's, but the order of the lines was not checked against it:

    K1 times:  w_j <- w_j - lr step(g(w_j))          at the learner's own parameters
    w_j <- mean of w_i over j's group                every K1 steps
    w_j <- mean of w_i over all                      every K2 steps, in place of the local average

The count of local steps starts again at a global average, so K2 need not be a multiple of K1. With S=1 or K1=K2 this
is K-AVG(K2), with S=P K-AVG(K1), with K1=K2=1 synchronous SGD.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from distsgd.algorithms.stepwise import State, Stepwise
from distsgd.algorithms.worker import Group, Worker
from distsgd.errors import ConfigError


@dataclass
class HierAVG(Stepwise):
    """The module's docstring gives the update rule.

    Args:
        K1: steps between local averages.
        K2: steps between global ones.
        S: learners per group, with adjacent ranks; null: one group per node.
        momentum: keep or reset the local optimizer's state at an average. The paper's choice is unknown.
    """

    K1: int = 4
    K2: int = 8
    S: int | None = None
    momentum: Literal["keep", "reset"] = "keep"

    goes_on = counts_workers = True
    steps_in_place = reuses_memory = True

    def __post_init__(self) -> None:
        self.cycle = self.K2  # type: ignore[misc]
        for name in ("K1", "K2"):
            if getattr(self, name) < 1:
                raise ConfigError(f"algorithm.{name}", getattr(self, name), "must be 1 step or more")
        if self.K2 < self.K1:
            raise ConfigError("algorithm.K2", self.K2, f"must be at least K1={self.K1}")

    def check(self, workers: int) -> None:
        check_groups(workers, self.S)

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x)
        s.x = worker.descend(s.x, g)
        s.k += 1
        if s.k % self.K2 == 0:
            await self.average(worker, s, worker.everyone)
        elif s.k % self.K2 % self.K1 == 0:
            await self.average(worker, s, group_of(worker, self.S))

    async def average(self, worker: Worker, s: State, group: Group) -> None:
        s.x = await worker.average(s.x, group)
        if self.momentum == "reset":
            worker.forget()

    async def settle(self, worker: Worker, s: State) -> bool:
        if s.k % self.K2 == 0:
            return False
        await self.average(worker, s, worker.everyone)
        s.k = 0
        return True


def check_groups(workers: int, S: int | None) -> None:
    if S is not None and (S < 1 or workers % S != 0):
        raise ConfigError("algorithm.S", S, f"the group size must divide the number of workers, {workers}")


def group_of(worker: Worker, S: int | None) -> Group:
    """Return this worker's group of S adjacent ranks. Without S, return the workers of its node."""
    return worker.node if S is None else worker.adjacent(S)
