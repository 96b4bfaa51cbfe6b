"""RelaySGD. Vogels, He, Koloskova, Karimireddy, Lin, Stich, Jaggi, RelaySum, NeurIPS 2021, arXiv:2110.04175.

The workers form a tree. Each relays the sum of all models on its side of a link, and their count:

    x_i  = x_i - lr step(g_i, x_i)
    m_ij = x_i + sum of m_ki over the neighbours k other than j         the m_ki are those of the step before
    c_ij = 1 + sum of c_ki over the same k
    x_i  = (x_i + sum_j m_ji + (n - 1 - sum_j c_ji) x0) / n             the m_ji are those of this step

So every model gets the weight 1/n, and is one step older for each worker that has relayed it. The initial model x0
stands in for those that have not arrived yet, as in the authors' code for their quadratics.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from torch import Tensor

from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Payload, Vector, Worker


@dataclass
class State:
    x: Vector
    x0: Vector | None  # None once every worker's model has arrived
    m: list[Vector] = field(default_factory=list)  # the last sum from each neighbour, in rank order
    counts: list[float] = field(default_factory=list)  # the number of models in each sum


@dataclass
class RelaySGD(Stepwise):
    """RelaySGD, which relays models. The module's docstring gives the update rule."""

    topology = "tree"
    needs_every_message = begins_alike = True
    cycle = 1

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x, worker.kept(x))

    async def step(self, worker: Worker, s: State) -> None:
        x = worker.descend(s.x, await worker.gradient(s.x))
        messages: Payload | list[Payload] = (x, 1.0)
        if len(s.m) > 1:  # a leaf has nothing to relay
            total = sum(s.m, x)
            count = sum(s.counts, 1.0)
            messages = [(total - m, count - c) for m, c in zip(s.m, s.counts, strict=True)]
        received = await worker.swap(messages, worker.graph.at(0), padded=True)
        s.m = [m for m, _ in received]
        s.counts = [c for _, c in received]

        total = sum(s.m, x)
        missing = worker.size - sum(s.counts, 1.0)
        if s.x0 is not None and isinstance(missing, Tensor):  # a stack of workers has a number for each
            total = total.addcmul(s.x0, missing)
        elif s.x0 is not None and missing:
            total = total.add(s.x0, alpha=missing)
        else:
            s.x0 = None
        s.x = total / worker.size

    def replace(self, s: State, x: Vector) -> None:
        self.move(s, x)

    def move(self, s: State, x: Vector) -> None:
        s.x = x
        s.x0 = x.clone()
        s.m = []
        s.counts = []
