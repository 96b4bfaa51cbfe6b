"""Switch from one method to another at a given epoch or step.

Post-local SGD (Lin, Stich, Patel, Jaggi, ICLR 2020, arXiv:1808.07217) switches from synchronous SGD to Local SGD.
Assran et al. (arXiv:1811.10792) switch from AllReduce to SGP after 30 of their 90 epochs.
DiLoCo (Douillard et al., arXiv:2311.08105) starts from a pretrained model, and NoLoCo (Kolehmainen et al.,
arXiv:2506.10911) can too.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from distsgd.algorithms.allreduce import AllReduce
from distsgd.algorithms.local_sgd import LocalSGD
from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.worker import Vector, Worker
from distsgd.errors import ConfigError


@dataclass
class State:
    x: Vector
    inner: Any  # the state of the active method
    switched: bool = False
    k: int = 0


@dataclass
class Switch(Stepwise):
    """Runs `first`, and later `then`.

    Args:
        epoch: when to switch.
        first: the method before the switch.
        then: the method after the switch.
        average: average the workers at the switch. This is required if `first` lets their models differ and `then`
            needs equal models, as all methods with rounds do.
        momentum: keep or reset the local optimizer's state at the switch.
        after_steps: if set, switch after this many steps and ignore `epoch`.
    """

    epoch: float = 5
    average: bool = False
    momentum: Literal["keep", "reset"] = "keep"
    first: Stepwise = field(default_factory=AllReduce)
    then: Stepwise = field(default_factory=LocalSGD)
    after_steps: int | None = None

    is_composite = True
    final_part = "then"
    steps_in_place = reuses_memory = True

    def __post_init__(self) -> None:
        needs = {self.first.topology, self.then.topology} - {"none"}
        if len(needs) > 1:
            problem = f"needs a {self.then.topology} topology, but algorithm.first needs a {self.first.topology} one"
            raise ConfigError("algorithm.then", ..., problem)
        if self.then.begins_alike and not (self.average or isinstance(self.first, AllReduce)):
            problem = "algorithm.first lets the workers' models differ, but algorithm.then needs equal models"
            raise ConfigError("algorithm.average", False, problem, "use average=true")
        self.topology = needs.pop() if needs else "none"  # type: ignore[misc]
        self.sends = self.first.sends | self.then.sends  # type: ignore[misc]
        self.goes_on = self.first.goes_on and self.then.goes_on  # type: ignore[misc]

    def notes_on_length(self, epochs: float, steps: int | None) -> list[str]:
        """Return a note if a run of this length ends before the switch."""
        key, end = ("epoch", epochs) if self.after_steps is None else ("after_steps", steps)
        start = getattr(self, key)
        return [f"the switch at algorithm.{key}={start} is never reached"] if end and start >= end else []

    def check(self, workers: int) -> None:
        self.first.check(workers)
        self.then.check(workers)

    def begin(self, worker: Worker, x: Vector) -> State:
        return State(x, self.first.begin(worker, x))

    async def step(self, worker: Worker, s: State) -> None:
        if not s.switched and (
            worker.epoch >= self.epoch if self.after_steps is None else worker.progress >= self.after_steps
        ):
            await self.first.settle(worker, s.inner)
            x = self.first.iterate(s.inner)
            if self.average:
                x = await worker.all_reduce(x, worker.everyone)
            s.inner, s.switched = self.then.begin(worker, worker.kept(x)), True  # a checkpoint may need x
            if self.momentum == "reset":
                worker.forget()
        await self.at_work(s).step(worker, s.inner)
        s.k += 1
        s.x = self.iterate(s)

    async def settle(self, worker: Worker, s: State) -> bool:
        changed = await self.at_work(s).settle(worker, s.inner)
        s.x = self.iterate(s)
        return changed

    def mass(self, s: State) -> Vector:
        return self.at_work(s).mass(s.inner)

    def replace(self, s: State, x: Vector) -> None:
        s.x = x
        self.at_work(s).replace(s.inner, x)

    def iterate(self, s: State) -> Vector:
        return self.at_work(s).iterate(s.inner)

    def move(self, s: State, x: Vector) -> None:
        self.at_work(s).move(s.inner, x)

    def at_work(self, s: State) -> Stepwise:
        return self.then if s.switched else self.first
