"""Stochastic Gradient Push. Assran, Loizou, Ballas, Rabbat, ICML 2019, arXiv:1811.10792.

Algorithm 1 (SGP, overlap=0) follows the authors' code. The overlapped form (tau-OSGP, overlap=tau) follows the paper's
order as secondary sources give it. x is the push-sum numerator, w the push-sum weight, z = x / w the de-biased iterate,
and P is column-stochastic:

    loop k:
      g_i = grad F_i(z_i; batch)                          at the de-biased z
      x_i = x_i - lr step(g_i)                            the step moves the numerator; momentum stays local
      send (p_ji x_i, p_ji w_i) to the out-peers j; receive from the in-peers
      x_i = sum_j p_ij x_j ;  w_i = sum_j p_ij w_j ;  z_i = x_i / w_i

Under overlap a worker does not wait for the messages of its own step: it adds those that have arrived, and blocks
only when its oldest outstanding exchange is tau iterations old. The authors' code adds them before it splits the next x
into shares, not after it, and never has two exchanges under way.
"""

from __future__ import annotations

import operator
from dataclasses import dataclass, field
from fractions import Fraction
from typing import ClassVar, Literal

from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.topology import Mixing
from distsgd.algorithms.worker import Handle, Payload, Symbols, Vector, Worker
from distsgd.errors import ConfigError, require


@dataclass
class State:
    x: Vector
    w: float = 1.0
    k: int = 0
    in_flight: list[tuple[int, Handle[dict[int, Payload]]]] = field(default_factory=list)  # (step posted, exchange)
    z: Vector | None = None  # caches x / w


@dataclass
class SGP(Stepwise):
    """SGP and overlap SGP.

    Args:
        overlap: tau, how many iterations a message may stay in flight; 0 is Algorithm 1.
        merge: `arrived` adds each exchange as soon as it is there (the paper's); `exact` adds it exactly tau
            iterations after it was posted (deterministic).
        biased: take x itself as the iterate, as if w were held at 1 (biased OSGP).
        rounds: the rounds of gossip after each step. The graph advances in each round.
    """

    overlap: int = 0
    merge: Literal["arrived", "exact"] = "arrived"
    biased: bool = False
    rounds: int = field(default=1, kw_only=True)

    topology: ClassVar[Literal["column_stochastic"]] = "column_stochastic"
    paper_symbols: ClassVar[Symbols] = {"tau": "overlap"}
    steps_in_place = reuses_memory = gossips = True

    def __post_init__(self) -> None:
        if self.overlap < 0:
            raise ConfigError("algorithm.overlap", self.overlap, "must be >= 0")
        require(self.rounds >= 1, "algorithm.rounds", self.rounds, "must be 1 or more")
        problem = "needs algorithm.overlap=0, because each round mixes the result of the one before"
        require(self.rounds == 1 or not self.overlap, "algorithm.rounds", self.rounds, problem, "leave one of them out")

    @property
    def gossip_rate(self) -> Fraction:
        return Fraction(self.rounds)

    @property
    def cycle(self) -> int:  # type: ignore[override]
        return 1 + self.overlap

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x)

    async def step(self, worker: Worker, s: State) -> None:
        g = await worker.gradient(self.iterate(s))
        s.x, s.z = worker.descend(s.x, g), None
        for r in range(s.k * self.rounds, (s.k + 1) * self.rounds):
            await self._push(worker, s, worker.graph.at(r))
        s.k += 1

    async def _push(self, worker: Worker, s: State, P: Mixing) -> None:
        """Send this worker's shares, and add the messages that are due."""
        s.x, s.w, shares = worker.push(s.x, s.w, P)
        s.in_flight.append((s.k, shares))

        # Select the due messages once, because `arrived` can change at any time.
        due = [(k, m) for k, m in s.in_flight if self.is_due(s.k - k, m)]
        for entry in due:
            s.in_flight.remove(entry)
            await self.add(worker, s, *entry)

    def is_due(self, age: int, message: Handle[dict[int, Payload]]) -> bool:
        return age >= self.overlap or (self.merge == "arrived" and message.arrived)

    async def add(self, worker: Worker, s: State, k: int, message: Handle[dict[int, Payload]]) -> None:
        received = await message
        worker.merged(s.k - k)
        for x, w in received.values():
            s.x = worker.update(operator.add, s.x, x)
            s.w = s.w + w

    async def settle(self, worker: Worker, s: State) -> bool:
        """Add the messages that are still in flight, so that no mass is lost."""
        in_flight, s.in_flight, s.z = s.in_flight, [], None
        for entry in in_flight:
            await self.add(worker, s, *entry)
        return bool(in_flight)

    def iterate(self, s: State) -> Vector:
        """Return the de-biased iterate z."""
        if self.biased or (isinstance(s.w, float) and s.w == 1.0):  # a stack of workers may have a column
            return s.x
        if s.z is None:
            s.z = s.x / s.w
        return s.z

    def replace(self, s: State, x: Vector) -> None:
        self.move(s, x)

    def move(self, s: State, x: Vector) -> None:
        s.x, s.w, s.z = x, 1.0, None
