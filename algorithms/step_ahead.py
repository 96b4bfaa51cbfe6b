"""Step ahead: each gradient travels while the next step computes.

After SAPipe (Chen et al., NeurIPS 2022, no arXiv number), with its prediction from the local gradient. ACCO
(arXiv:2406.02613) predicts from an exchanged half of the batch instead, and so sends twice in each step.

    g_j = worker j's gradient at x_j ;  send it
    theta <- step(theta, mean_j g'_j)        g': the gradients of the step before, which have arrived meanwhile
    x_j   <- step(theta, g_j)                provisional: the optimizer forgets it

The true weights theta and the optimizer's state are the same on all workers. They follow the steps of AllReduce,
except that each gradient was computed at x_j. The mean of the x_j is near the next theta, so the errors cancel to first
order. But nothing damps the differences between the x_j, so high rates are less stable than with AllReduce.
"""

from __future__ import annotations

from dataclasses import dataclass

from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Handle, LateStep, Vector, Worker


@dataclass
class State:
    """A worker's state. If x is provisional, `theta` holds the true weights."""

    x: Vector
    theta: Vector | None = None
    sent: Handle[LateStep] | None = None


@dataclass
class StepAhead(Stepwise):
    """Synchronous SGD that waits for each mean gradient one step later. The module's docstring gives the rule."""

    sends = frozenset({"early gradients"})
    begins_alike = True
    goes_on = True
    cycle = 1
    steps_in_place = True
    reuses_memory = True

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x)

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(s.x)
        sent = worker.postpone(g)
        await self.settle(worker, s)
        if sent is None:  # it is alone
            s.x = worker.descend(s.x, g)
            return
        s.sent = sent
        s.theta = worker.stored(s.x)
        s.x = worker.descend_ahead(s.x, g)

    async def settle(self, worker: Worker, s: State) -> bool:
        """Take the provisional step back, and take the true one."""
        if s.theta is None:
            return False
        s.x = worker.kept(s.theta, over=s.x)
        s.theta = None  # this makes room for the mean
        if s.sent is not None:
            s.x = worker.descend_late(s.x, await s.sent)
            s.sent = None
        return True

    async def update_iterate(self, worker: Worker, s: State) -> None:
        """Take the true step now, as for an evaluation. That changes no later step."""
        if s.sent is not None:
            provisional = s.x.clone()
            await self.settle(worker, s)
            s.theta = worker.stored(s.x)
            s.x = worker.kept(provisional, over=s.x)

    def iterate(self, s: State) -> Vector:
        return s.x if s.theta is None else s.theta
