"""The easiest way to write a synchronous method: subclass `Stepwise` and define one `step`.

Such methods can also be combined. One can run inside another, as SGP does in SlowMo (`algorithms.blocks`), or after
another (`algorithms.switch`).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from typing import Any, ClassVar, Literal

from distsgd.algorithms.pace import Pace, loop_of
from distsgd.algorithms.worker import Vector, Worker


@dataclass
class State:
    """The state that most methods need: the iterate x of shape (d,), and a step counter k that `step` may advance."""

    x: Vector
    k: int = 0


class Stepwise(ABC):
    """Runs the training loop around `step`. A subclass is a dataclass of the method's hyperparameters.

    Only `step` is required. `algorithms.worker.Algorithm` explains the class attributes.
    """

    topology: ClassVar[Literal["none", "column_stochastic", "doubly_stochastic", "static", "tree"]] = "none"
    synchronous: ClassVar[bool] = True
    sends: ClassVar[frozenset[str]] = frozenset({"parameters"})
    needs_every_message: ClassVar[bool] = False  # it cannot recover from a lost message
    begins_alike: ClassVar[bool] = False  # all workers must have the same x when it starts
    goes_on: ClassVar[bool] = False  # it can continue while workers are absent
    gossips: ClassVar[bool] = False  # it only exchanges with neighbours, and can lose one
    optimizer_steps: ClassVar[Literal["any", "plain", "signs"]] = "any"  # "plain" and "signs" forbid optimizer momentum
    cycle: ClassVar[int | None] = None  # its pattern of communication repeats after so many steps; None: unknown

    @property
    def round_steps(self) -> int | None:
        """The mini-batches after which all workers have the same model again. With `clients`, they then take others."""
        return None

    def check(self, workers: int) -> None:  # noqa: B027 - most settings fit any number
        """Raise a `ConfigError` or `ValueError` if the settings do not fit this number of workers."""

    def begin(self, worker: Worker, x: Vector) -> Any:
        """Return the initial state for the model x. Checkpoints save this state."""
        return State(x)

    @abstractmethod
    async def step(self, worker: Worker, s: Any) -> None:
        """Train on one mini-batch and update the state s."""

    async def settle(self, worker: Worker, s: Any) -> bool:
        """Finish pending communication and any incomplete round. Return whether the iterate changed."""
        return False

    def iterate(self, s: Any) -> Vector:
        """Return the model that gradients and evaluations use."""
        x: Vector = s.x
        return x

    def mass(self, s: Any) -> Vector:
        """Return the vector that an outer method averages. For push-sum this is the numerator x, not z = x / w."""
        x: Vector = s.x
        return x

    def replace(self, s: Any, x: Vector) -> None:
        """Restart a returning worker at x. The state s is a copy of another worker's, without pending messages."""
        s.x = x

    def move(self, s: Any, x: Vector) -> None:
        """Continue from x. All workers get the same x, and no messages are pending."""
        s.x = x

    async def run(self, worker: Worker) -> AsyncGenerator[Vector]:
        s: Any = worker.restore(None if worker.resumes else self.begin(worker, worker.initial()))
        while await worker.has_work():
            await self.step(worker, s)
            yield self.iterate(s)
        if await self.settle(worker, s):
            yield self.iterate(s)


@dataclass
class PacedState(State):
    pace: Pace = field(default_factory=Pace)


@dataclass
class LocalSteps(Stepwise):
    """Trains without communication: x <- x - lr step(g(x)). Methods that average periodically use it as their base.

    Args:
        by_speed: slower workers take fewer steps: see `algorithms.pace`.
    """

    by_speed: bool = False

    sends = frozenset()
    goes_on = True
    cycle = 1
    steps_in_place = reuses_memory = True

    def begin(self, worker: Worker, x: Vector) -> State:
        return PacedState(x) if self.by_speed else State(x)

    def pace(self, s: State) -> Pace | None:
        """Return the worker's pace. A checkpoint from a training without `by_speed` has none yet."""
        return vars(s).setdefault("pace", Pace()) if self.by_speed else None

    async def settle(self, worker: Worker, s: State) -> bool:
        if pace := self.pace(s):
            await pace.settle(worker)
        return False

    async def step(self, worker: Worker, s: State) -> None:
        if (pace := self.pace(s)) and pace.skips(worker):
            s.x = await loop_of(worker).skip(s.x)
            return
        g = await worker.gradient(s.x)
        s.x = worker.descend(s.x, g)
