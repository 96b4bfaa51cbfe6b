"""SASGD: aggregation of gradients that is sparse in time. Cong, Bhardwaj, Feng, ICPP 2017 (no arXiv number).

The structure was not checked against the paper:

    x' <- x ;  gs <- 0
    T times:  g <- grad(x'; batch) ;  gs <- gs + g ;  x' <- x' - lr g         at the local rate
    gs <- sum over all learners of gs
    x  <- x - lr_p gs ;  x' <- x ;  gs <- 0                                   at the global rate

A weight decay is part of each g. With lr_p = lr / p this is K-AVG(T) (cf. arXiv:1708.01012) for plain SGD at a constant
rate. The hierarchical follow-up (Cong & Bhardwaj, ICMLA 2017) aggregates inside groups more often than among all; its
details are unverified:

    every T_local steps:  y <- y - lr_s (sum of gs over the group) ;  x' <- y
    every T steps:        x <- x - lr_p (sum of all learners' gradients of these T steps) ;  x' <- y <- x
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

import torch

from distsgd.algorithms.hier_avg import check_groups, group_of
from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Symbols, Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State:
    x: Vector  # x', the learner's own
    anchor: Vector  # x
    group_anchor: Vector  # y
    gs: Vector | None = None  # since the last global aggregation; None: 0
    group_gs: Vector | None = None  # since the last local or global aggregation
    lr: float = 0.0  # the last step's learning rate
    k: int = 0


@dataclass
class SASGD(Stepwise):
    """The module's docstring gives the update rule.

    Args:
        T: steps between global aggregations.
        global_rate: lr_p; null: the current lr / p.
        sums: sum `gradients` (the paper's choice), or the local optimizer's `steps` divided by lr. Both are the same
            for plain SGD, but `steps` includes momentum.
        T_local: steps between aggregations inside a group; null: none (ICPP 2017).
        local_rate: lr_s; null: lr / S.
        S: learners per group, with adjacent ranks; null: one group per node.
        momentum: keep or reset the local optimizer's state at an aggregation. The paper uses no momentum.
    """

    T: int = 8
    global_rate: float | None = None
    sums: Literal["gradients", "steps"] = "gradients"
    T_local: int | None = None
    local_rate: float | None = None
    S: int | None = None
    momentum: Literal["keep", "reset"] = "keep"

    sends = frozenset({"changes"})  # the sums
    goes_on = counts_workers = True
    paper_symbols: ClassVar[Symbols] = {"lr_p": "global_rate", "lr_s": "local_rate"}

    def __post_init__(self) -> None:
        self.cycle = self.T  # type: ignore[misc]
        if self.global_rate is not None or self.local_rate is not None:
            self.goes_on = False  # type: ignore[misc]
            self.needs_everyone = "a fixed global_rate or local_rate multiplies a sum over all workers"
        for name in ("T", "T_local"):
            interval = getattr(self, name)
            if interval is not None and interval < 1:
                raise ConfigError(f"algorithm.{name}", interval, "must be 1 step or more")

    @property
    def weak_on_text(self) -> tuple[str, str]:
        return "plain steps", "local_sgd" if self.T_local is None else "hier_avg"

    def check(self, workers: int) -> None:
        check_groups(workers, self.S)

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(worker.kept(x), x, x)

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x)
        s.lr, before = worker.lr, s.x
        s.x = worker.descend(s.x, g)
        stepped = self.sums == "steps" and s.lr > 0
        g = (before - s.x) / s.lr if stepped else worker.prepared(before, g, plain=True)
        s.gs = g if s.gs is None else s.gs + g
        s.k += 1
        if s.k % self.T == 0:
            await self.aggregate(worker, s)
        elif self.T_local is not None:
            s.group_gs = g if s.group_gs is None else s.group_gs + g
            if s.k % self.T % self.T_local == 0:
                group = group_of(worker, self.S)
                rate = s.lr if self.local_rate is None else self.local_rate * group.size
                mean = await worker.all_reduce(s.group_gs, group, since=0.0, of="a group")
                s.group_anchor = torch.sub(s.group_anchor, mean, alpha=rate)
                s.x = worker.kept(s.group_anchor)
                s.group_gs = None
                self.treat_momentum(worker)

    async def aggregate(self, worker: Worker, s: State) -> None:
        # lr / p times the sum is lr times the mean.
        rate = s.lr if self.global_rate is None else self.global_rate * worker.size
        mean = await worker.all_reduce(s.gs, worker.everyone, since=0.0)  # type: ignore[arg-type]
        s.anchor = s.group_anchor = torch.sub(s.anchor, mean, alpha=rate)
        s.x, s.gs, s.group_gs = worker.kept(s.anchor), None, None
        self.treat_momentum(worker)

    def treat_momentum(self, worker: Worker) -> None:
        if self.momentum == "reset":
            worker.forget()

    async def settle(self, worker: Worker, s: State) -> bool:
        if s.gs is None:
            return False
        await self.aggregate(worker, s)
        return True

    def replace(self, s: State, x: Vector) -> None:
        s.x, s.gs, s.group_gs = x, None, None  # the sums are each learner's own, the anchors are common

    def move(self, s: State, x: Vector) -> None:
        s.x, s.anchor, s.group_anchor = x.clone(), x, x
        s.gs = s.group_gs = None
