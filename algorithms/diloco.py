"""DiLoCo: an outer Nesterov step along the workers' mean change. Douillard et al. 2023, arXiv:2311.08105.

    H inner steps (AdamW), from theta
    Delta = mean_j (theta - theta_j)
    m <- mu m + Delta ;  theta <- theta - lr (Delta + mu m)          torch's Nesterov SGD; theta - lr m without it

The inner optimizers keep their state. The paper also tries two other outer optimizers: SGD (mu = 0) and Adam,

    m <- mu m + (1 - mu) Delta ;  v <- beta2 v + (1 - beta2) Delta^2 ;  theta <- theta - lr m' / (sqrt(v') + eps)

where m' and v' are bias-corrected. If outer gradients are dropped or workers are absent, Delta is the mean of the
remaining ones. A worker whose outer gradient is dropped continues from its own theta_j.
With Muon for the inner steps it is MuLoCo (Therien et al. 2025, arXiv:2505.23725).
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import ClassVar, cast

import torch

from distsgd.algorithms.blocks import Blocks, BlockState
from distsgd.algorithms.worker import Symbols, Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State(BlockState):
    m: Vector | None = None  # None: 0
    v: Vector | None = None  # Adam's second moment
    t: int = 0  # outer steps of Adam


@dataclass
class DiLoCo(Blocks):
    """The module's docstring gives the update rule.

    Args:
        period: H, inner steps in a round (the paper: 500).
        momentum: keep or reset the inner optimizer's state after a round.
        base: the method that takes the inner steps.
        outer_lr: lr.
        outer_momentum: mu.
        nesterov: use Nesterov momentum in the outer step.
        outer_beta2: if set, the outer optimizer is Adam with this beta2.
        outer_eps: eps of Adam.
        dropped: probability with which a worker's outer gradient is lost.
        present: [[0, 4], [240, 8]]: 4 workers from the start, 8 from step 240 on; None: all. The others' work is lost.
    """

    period: int = 8
    outer_lr: float = 0.7
    outer_momentum: float = 0.9
    nesterov: bool = True
    outer_beta2: float | None = None
    outer_eps: float = 0.1
    dropped: float = 0.0
    present: Sequence[Sequence[int]] | None = None

    paper_symbols: ClassVar[Symbols] = {"H": "period", "mu": "outer_momentum"}
    short_run_momentum = "outer_momentum", 0.5
    steps_in_place = reuses_memory = replays = True

    def __post_init__(self) -> None:
        super().__post_init__()
        if not 0 <= self.dropped < 1:
            raise ConfigError("algorithm.dropped", self.dropped, "must be a probability, from 0 to less than 1")
        if self.outer_beta2 is not None and not 0 <= self.outer_beta2 < 1:
            raise ConfigError("algorithm.outer_beta2", self.outer_beta2, "must be at least 0 and below 1, or null")
        if self.dropped or self.present is not None:
            self.goes_on = False  # type: ignore[misc]
            self.needs_everyone = "`dropped` and `present` already decide which workers count in a mean"
        for one, later in itertools.pairwise([*(self.present or ()), [math.inf, 1]]):
            if len(one) != 2 or one[1] < 1 or not one[0] < later[0]:
                problem = "must list [first step, workers] pairs with ascending steps, such as [[0,4],[240,8]]"
                raise ConfigError("algorithm.present", self.present, problem)

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(self.stored_start(worker, x), self.begin_base(worker, x))

    async def meet(self, worker: Worker, s: State) -> Vector:
        if self.dropped == 0 and self.present is None:
            return await super().meet(worker, s)
        here = self.workers_at(s.k, worker.size)
        counts = [kept and rank < here for rank, kept in enumerate(kept_of(worker, s.k, self.dropped))]
        mine = self.base.mass(s.inner) if counts[worker.rank] else worker.kept(s.x)
        mean = await worker.all_reduce(mine, worker.everyone, since=s.x)
        if not any(counts):
            return s.x
        scale = worker.size / sum(counts)
        return self.outer(worker, s, worker.update(lambda mean, x: torch.add(x, mean - x, alpha=scale), mean, s.x))

    @property
    def round_steps(self) -> int | None:
        return None if self.dropped else self.period

    def follows(self, worker: Worker, s: State) -> bool:
        if self.dropped == 0 or worker.rank >= self.workers_at(s.k, worker.size):
            return True
        return kept_of(worker, s.k, self.dropped)[worker.rank]

    def workers_at(self, k: int, workers: int) -> int:
        """Return the number of workers present in the round that ends with step k."""
        return next((number for step, number in reversed(self.present or ()) if step < k), workers)

    def outer(self, worker: Worker, s: State, mean: Vector) -> Vector:
        if self.outer_beta2 is None:
            x, s.m = worker.update(self._sgd, s.x, s.m, mean)
        else:
            s.t += 1
            x, s.m, s.v = worker.update(partial(self._adam, s.t, self.outer_beta2), s.x, s.m, s.v, mean)
        return cast("Vector", x)

    def _sgd(self, x: Vector, m: Vector | None, mean: Vector) -> tuple[Vector, ...]:
        return nesterov_step(x, x - mean, m, self.outer_lr, self.outer_momentum, self.nesterov)

    def _adam(
        self, t: int, beta2: float, x: Vector, m: Vector | None, v: Vector | None, mean: Vector
    ) -> tuple[Vector, ...]:
        delta, beta1 = x - mean, self.outer_momentum
        m = (1 - beta1) * delta + (0 if m is None else beta1 * m)
        v = (1 - beta2) * delta * delta + (0 if v is None else beta2 * v)
        step = m / (1 - beta1**t) / (torch.sqrt(v / (1 - beta2**t)) + self.outer_eps)
        return x - self.outer_lr * step, m, v


def nesterov_step(
    x: Vector, delta: Vector, m: Vector | None, lr: float, mu: float, nesterov: bool
) -> tuple[Vector, Vector]:
    """Take an outer SGD step with momentum, and return the new x and m. Before the first step m is None."""
    m = delta if m is None else torch.add(delta, m, alpha=mu)
    return torch.sub(x, torch.add(delta, m, alpha=mu) if nesterov else m, alpha=lr), m


def kept_of(worker: Worker, k: int, dropped: float) -> list[bool]:
    """Return, by rank, whether each outer gradient is kept. All workers draw the same answer."""
    stream = worker.random("dropped", k)
    return [stream.random() >= dropped for _ in range(worker.size)]
