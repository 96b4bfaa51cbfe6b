"""D²: gossip for workers with different data. Tang, Lian, Yan, Zhang, Liu, ICML 2018, arXiv:1803.07068.

    H  = X - lr step(G, X)
    X' = (H + C) W                      W symmetric and doubly stochastic; C = 0 in the first step
    C' = X' - H

With plain SGD at a constant rate, this is the paper's X' = (2 X - X_before - lr (G - G_before)) W. The form with C is
that of Vogels et al. 2021. It also holds with momentum and a changing rate, and stores one vector less.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch

from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.topology import ROUNDING, Topology, matrix
from distsgd.algorithms.worker import Vector, Worker

LOWEST = -1 / 3 - ROUNDING  # below this eigenvalue of W, the workers' differences grow at any learning rate


@dataclass
class State:
    x: Vector
    c: Vector | None = None  # None: 0
    k: int = 0


@dataclass
class D2(Stepwise):
    """D². The module's docstring gives the update rule.

    Args:
        lazy: mix with (W + I) / 2, which has no negative eigenvalue. This is also known as exact diffusion.
    """

    lazy: bool = False

    topology = "doubly_stochastic"
    needs_every_message = True
    cycle = 1

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x)

    async def step(self, worker: Worker, s: State) -> None:
        h = worker.descend(s.x, await worker.gradient(s.x))
        sent = h if s.c is None else h + s.c
        mixed = await worker.mix(sent, worker.graph.at(s.k))
        s.x = (mixed + sent) / 2 if self.lazy else mixed
        s.c = s.x - h
        s.k += 1

    def replace(self, s: State, x: Vector) -> None:
        self.move(s, x)

    def move(self, s: State, x: Vector) -> None:
        s.x = x
        s.c = None

    def notes_on_graph(self, topology: Topology) -> list[str]:
        """Return what keeps D² from converging on this graph."""
        W = topology.at(0)
        if topology.period > 1 or not W.symmetric:
            return ["D² may diverge, because it assumes one symmetric matrix; use a graph such as topology=ring"]
        if self.lazy or 2 * min(W.own) - 1 >= LOWEST:  # no eigenvalue is below that (Gershgorin)
            return []
        smallest = float(torch.linalg.eigvalsh(matrix(W))[0])
        problem = f"D² diverges, because the matrix's smallest eigenvalue is {smallest:.4g}, which is below -1/3"
        return [f"{problem}; add algorithm.lazy=true to mix with (W + I) / 2"] if smallest < LOWEST else []
