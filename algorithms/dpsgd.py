"""Decentralized parallel SGD. Lian, Zhang, Zhang, Hsieh, Zhang, Liu, NeurIPS 2017, arXiv:1705.09056, Algorithm 1.

X holds the workers' iterates as columns, W is doubly stochastic (w_ji is the share of x_j in the new x_i: the transpose
of `Mixing`'s P), G the gradients at X:

    adapt_with_combine (the paper's):   X <- X W - lr step(G, X)       gradient and weight decay at X before mixing
    adapt_then_combine (SGP's code):    X <- (X - lr step(G, X)) W     mixing after the step

The first order overlaps communication with the gradient computation. The second runs them one after the other.
With a period H, only every H-th step mixes, and the others are local (Koloskova et al., ICML 2020, arXiv:2003.10422).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from fractions import Fraction
from typing import ClassVar, Literal

from distsgd.algorithms.stepwise import State, Stepwise
from distsgd.algorithms.worker import Worker
from distsgd.errors import require


@dataclass
class DPSGD(Stepwise):
    """D-PSGD.

    Args:
        order: `adapt_with_combine` (the paper's) or `adapt_then_combine` (as in the released code of SGP).
        in_turns: one neighbour sends, and then the other, as in that code. The results are the same, but come later.
        period: H, the steps from one round of gossip to the next. A changing graph advances once per round.
    """

    order: Literal["adapt_with_combine", "adapt_then_combine"] = "adapt_with_combine"
    in_turns: bool = field(default=False, kw_only=True)
    period: int = field(default=1, kw_only=True)

    topology: ClassVar[Literal["doubly_stochastic"]] = "doubly_stochastic"
    gossips = only_descends = True
    cycle = 1

    def __post_init__(self) -> None:
        is_valid = not self.in_turns or self.order == "adapt_then_combine"
        require(is_valid, "algorithm.in_turns", True, "needs algorithm.order=adapt_then_combine", "add that")
        require(self.period >= 1, "algorithm.period", self.period, "must be 1 step or more")
        if self.period > 1:
            self.cycle = self.period  # type: ignore[misc]

    @property
    def gossip_rate(self) -> Fraction:
        return Fraction(1, self.period)

    async def step(self, worker: Worker, s: State) -> None:
        W = worker.graph.at(s.k // self.period)
        if (s.k + 1) % self.period:
            s.x = worker.descend(s.x, await worker.gradient(s.x))
        elif self.order == "adapt_with_combine":
            mixed = worker.mix(s.x, W)
            g = await worker.gradient(s.x)
            s.x = await mixed.onto(worker.descend(s.x, g))
        else:
            g = await worker.gradient(s.x)
            s.x = await worker.mix(worker.descend(s.x, g), W, self.in_turns)
        s.k += 1
