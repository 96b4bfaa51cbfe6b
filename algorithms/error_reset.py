"""Error reset: compression that works with Adam. After CSER, Xie et al., NeurIPS 2020, arXiv:2007.13221.

    p <- e + lr step(g(x - e))      the local optimizer sees the uncompressed gradient
    x <- x - mean_j C(p_j)          C: the compression; x is the same on all workers
    e <- p - C(p)                   what this worker has not sent yet

Error feedback on gradients hands Adam a gradient that is late and wrongly scaled, and Adam's variance keeps the error.
Here the optimizer's steps are compressed instead. Each worker takes its gradient at x - e, so its own steps are never
late. The paper uses SGD and two compressors; this is the case with one compressor, at every step, for any optimizer.
PowerSGD does not fit: it subtracts the mean from every p, so the differences between the workers' e would only grow.
"""

from __future__ import annotations

from dataclasses import dataclass

from distsgd.algorithms.stepwise import State, Stepwise
from distsgd.algorithms.worker import Worker


@dataclass
class ErrorReset(Stepwise):
    """The module's docstring gives the update rule. The compression's feedback keeps e."""

    sends = frozenset({"changes"})
    begins_alike = goes_on = True
    cycle = 1

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(worker.with_unsent(s.x))
        s.x = await worker.all_reduce(worker.descend(s.x, g), worker.everyone, since=s.x)
