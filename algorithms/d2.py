"""D²: gossip for workers with different data. Tang, Lian, Yan, Zhang, Liu, ICML 2018, arXiv:1803.07068.

    H  = X - lr step(G, X)
    X' = (H + C) W                      W symmetric and doubly stochastic; C = 0 in the first step
    C' = X' - H

With plain SGD at a constant rate, this is the paper's X' = (2 X - X_before - lr (G - G_before)) W. The form with C is
that of Vogels et al. 2021. It also holds with momentum and a changing rate, and stores one vector less.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import cycle, islice

import torch

from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.topology import ROUNDING, Topology, matrix
from distsgd.algorithms.worker import Vector, Worker

LOWEST = -1 / 3 - ROUNDING  # below this eigenvalue of W, the workers' differences grow at any learning rate
TRIED_STEPS = 1000
GROWN = 1000  # from numbers of about 1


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

    def needs_on_graph(self, topology: Topology) -> dict[str, object]:
        """Return the settings without which D² diverges on this graph. Raise ValueError if it does so with any."""
        if not _diverges(topology, self.lazy):
            return {}
        if self.lazy or _diverges(topology, lazy=True):
            raise ValueError("D² diverges on it at any rate; use one symmetric matrix, such as topology=ring")
        return {"lazy": True}

    def notes_on_graph(self, topology: Topology) -> list[str]:
        note = "D² is proven only for one symmetric matrix, such as that of topology=ring"
        return [] if _is_one_symmetric(topology) else [note]


def _is_one_symmetric(topology: Topology) -> bool:
    return topology.period == 1 and topology.at(0).symmetric


def _diverges(topology: Topology, lazy: bool) -> bool:
    """Return whether the workers' differences grow even without gradients."""
    if not _is_one_symmetric(topology):
        return _grows(topology, lazy)
    W = topology.at(0)
    if lazy or 2 * min(W.own) - 1 >= LOWEST:  # no eigenvalue is below that (Gershgorin)
        return False
    return float(torch.linalg.eigvalsh(matrix(W))[0]) < LOWEST


def _grows(topology: Topology, lazy: bool) -> bool:
    """Try the rule on one random number for each worker, because no theorem covers such a graph."""
    matrices = (matrix(slot).to_sparse() for slot in topology.slots)
    x = torch.randn(topology.size, 1, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    c = torch.zeros_like(x)
    for W in islice(cycle(matrices), TRIED_STEPS):
        mixed = W @ (sent := x + c)
        after = (mixed + sent) / 2 if lazy else mixed
        x, c = after, after - x
        if x.abs().max() > GROWN:
            return True
    return False
