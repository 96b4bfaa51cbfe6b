"""Gradient tracking: gossip that estimates the mean gradient. Pu & Nedic 2021, arXiv:1805.11454 (DSGT).

    Y <- Y W + G - G'                   G' the gradients of the step before; Y = G in the first
    X <- (X - lr step(Y, X)) W          W doubly stochastic

Y has the same mean as G, so workers with different data converge to a common minimum. X and Y share one message.
"""

from __future__ import annotations

from dataclasses import dataclass

from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Vector, Worker


@dataclass
class State:
    x: Vector
    y: Vector | None = None  # Y W
    g: Vector | None = None  # G'
    k: int = 0


@dataclass
class GradientTracking(Stepwise):
    """The module's docstring gives the update rule."""

    topology = "doubly_stochastic"
    needs_every_message = True
    cycle = 1

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x)

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x)
        y = g if s.y is None or s.g is None else s.y + (g - s.g)
        x = worker.descend(s.x, y)
        s.x, s.y = await worker.mix((x, y), worker.graph.at(s.k))
        s.g = g
        s.k += 1

    def replace(self, s: State, x: Vector) -> None:
        self.move(s, x)

    def move(self, s: State, x: Vector) -> None:
        s.x, s.y, s.g = x, None, None
