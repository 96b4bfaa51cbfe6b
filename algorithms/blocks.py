"""The base class of Local SGD, DiLoCo and other methods that synchronize after each round of local steps.

Most subclasses only override `outer`, which turns the workers' mean into the start of the next round.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any, ClassVar, Literal

from distsgd.algorithms.stepwise import LocalSteps, Stepwise
from distsgd.algorithms.worker import Vector, Worker
from distsgd.errors import ConfigError


def refuse_blocks(base: Stepwise) -> None:
    """Refuse a base method that needs equal models at its start, for an outer method that lets them differ."""
    if base.begins_alike:
        problem = "needs the same model on all workers, but the outer method lets them differ"
        remedy = "use a method whose workers may differ, such as LocalSteps or SGP"
        raise ConfigError("algorithm.base", type(base).__name__, problem, remedy)


@dataclass
class BlockState:
    x: Vector  # the model at the start of the round; None if nobody reads it
    inner: Any  # the state of the base method
    k: int = 0


@dataclass
class Blocks(Stepwise):
    """Takes `period` steps of a base method, then synchronizes the workers in `meet`.

    Args:
        period: steps in a round.
        base: the method that takes these steps.
        momentum: whether to keep or reset the local optimizer's state after a round.
    """

    period: int = 8
    momentum: Literal["keep", "reset"] = "keep"
    base: Stepwise = field(default_factory=LocalSteps)

    sends = frozenset({"changes"})
    begins_alike = True
    goes_on = True
    cycle: ClassVar[int | None] = 1  # counted in rounds; None if their communication varies
    reads_start: ClassVar[bool] = True  # `outer` uses the model at the start of the round
    replays: ClassVar[bool] = False  # see `follow`

    def __post_init__(self) -> None:
        if self.period < 1:
            raise ConfigError("algorithm.period", self.period, "must be 1 step or more")
        self.topology = self.base.topology  # type: ignore[misc]
        self.sends = self.base.sends | type(self).sends  # type: ignore[misc]
        self.goes_on = self.base.goes_on and type(self).goes_on  # type: ignore[misc]
        if self.cycle is not None:
            self.cycle = None if self.base.cycle is None else math.lcm(self.period, self.base.cycle)  # type: ignore[misc]

    @property
    def is_composite(self) -> bool:
        return type(self.base) is not LocalSteps

    @property
    def has_interval(self) -> bool:
        return type(self.base) is LocalSteps and not self.base.by_speed

    @property
    def round_steps(self) -> int | None:
        return self.period

    def check(self, workers: int) -> None:
        self.base.check(workers)

    def begin(self, worker: Worker, x: Vector) -> BlockState:
        return BlockState(self.stored_start(worker, x), self.begin_base(worker, x))

    def begin_base(self, worker: Worker, x: Vector) -> Any:
        """Return the base method's initial state. It may change its x in place."""
        return self.base.begin(worker, x if worker.reuses_memory else worker.kept(x))

    def stored_start(self, worker: Worker, x: Vector, over: Vector | None = None) -> Any:
        """Return what `s.x` holds during a round that starts at x."""
        return worker.stored(x, over) if self.reads_start or worker.needs_since else None

    async def meet(self, worker: Worker, s: Any) -> Vector:
        """Average over all workers, apply `outer`, and return the start of the next round."""
        return self.outer(worker, s, await worker.average(self.base.mass(s.inner), worker.everyone, since=s.x))

    def outer(self, worker: Worker, s: Any, mean: Vector) -> Vector:
        """Return the start of the next round, given this round's start `s.x` and the workers' `mean` at its end."""
        return mean

    def follow(self, worker: Worker, s: Any, mean: Vector) -> None:
        """Take the outer step of a round in which this worker had no part. `s.inner` has no model."""
        s.x = self.stored_start(worker, self.outer(worker, s, mean), over=s.x)

    async def inner_step(self, worker: Worker, s: Any) -> None:
        await self.base.step(worker, s.inner)

    async def step(self, worker: Worker, s: Any) -> None:
        await self.inner_step(worker, s)
        s.k += 1
        if s.k % self.period == 0:
            await self.end_block(worker, s)

    def follows(self, worker: Worker, s: Any) -> bool:
        """Return whether this worker adopts the result of `meet`. Otherwise it keeps its own model."""
        return True

    def _go_on_from(self, worker: Worker, s: Any, x: Vector) -> None:
        s.x = self.stored_start(worker, x, over=s.x)
        if self.follows(worker, s):
            self.base.move(s.inner, worker.kept(x, over=self.base.mass(s.inner)))

    async def end_block(self, worker: Worker, s: Any) -> None:
        await self.base.settle(worker, s.inner)
        self._go_on_from(worker, s, await self.meet(worker, s))
        if self.momentum == "reset":
            worker.forget()

    async def settle(self, worker: Worker, s: Any) -> bool:
        if s.k % self.period == 0:
            return False
        await self.end_block(worker, s)
        s.k = 0
        return True

    def iterate(self, s: Any) -> Vector:
        return self.base.iterate(s.inner)

    def mass(self, s: Any) -> Vector:
        return self.base.mass(s.inner)

    def replace(self, s: Any, x: Vector) -> None:
        self.base.replace(s.inner, x)  # s.x is the same on all workers, so the copy is right

    def move(self, s: Any, x: Vector) -> None:
        s.x = x
        self.base.move(s.inner, x.clone())
