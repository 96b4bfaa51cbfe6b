"""Keeps a plain script's schedulers at the training's place."""

import math
from collections.abc import Callable, Sequence
from typing import Any

from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau

from distsgd.integrations.parts import agreed_on
from distsgd.integrations.pytorch import finding
from distsgd.integrations.schedule_lengths import likely_length
from distsgd.integrations.script_loop.loop import Place, ScriptLoop

FASTER = "moves the schedule %.3g times in each step, because the machines split each epoch. If the script counts steps"
STEPS = ", pass their number as --set total_steps=N"


def schedulers_of(optimizers: Sequence[Optimizer]) -> list[Any]:
    """One that is part of another is saved by that. Fabric's wrapper has the groups of its optimizer."""
    found = [each for each in finding.living(LRScheduler) if hasattr(each, "optimizer")]
    parts = {id(part) for each in found for part in getattr(each, "_schedulers", ())}
    found = sorted((each for each in found if id(each) not in parts), key=lambda each: type(each).__name__)
    return [each for own in optimizers for each in found if each.optimizer.param_groups is own.param_groups]


class Schedules:
    """The replacement of their `step`. If epochs are `shorter` by some factor, a schedule by steps moves faster."""

    def __init__(self, loop: ScriptLoop, schedulers: Sequence[Any], shorter: float, total: int) -> None:
        self.loop = loop
        self.schedulers = schedulers
        self.shorter = shorter
        alone = round(total * shorter)
        lengths = {each: likely_length(each, alone) or alone for each in schedulers if shorter > 1}
        self._too_long = [each for each, length in lengths.items() if length > total]
        self._has_said = False

    def step(self, step: Callable[..., None], scheduler: Any, *arguments: Any, **options: Any) -> None:
        loop = self.loop
        if scheduler not in self.schedulers:
            step(scheduler, *arguments, **options)
            return
        if loop.is_behind:  # it has got the others' state
            return
        if isinstance(scheduler, ReduceLROnPlateau) and arguments:  # a training loss differs between machines
            agreed = agreed_on(loop.participant, {"metric": float(arguments[0])})
            arguments = agreed.get("metric", arguments[0]), *arguments[1:]
        must_hurry = scheduler in self._too_long and loop.place in (Place.IN_BATCH, Place.IN_IDLE_BATCH)
        if must_hurry and arguments and type(arguments[0]) is int and abs(arguments[0] - loop.counted) <= 1:
            arguments = (round(arguments[0] * self.shorter),)
        step(scheduler, *arguments, **options)
        if must_hurry and not (arguments or options):
            self._catch_up(step, scheduler)

    def _catch_up(self, step: Callable[..., None], scheduler: Any) -> None:
        if not self._has_said:
            self._has_said = True
            self.loop.participant.say(FASTER % self.shorter + STEPS)
        steps = self.loop.counted
        for _ in range(int(steps * self.shorter) - int((steps - 1) * self.shorter) - 1):
            if getattr(scheduler, "last_epoch", 0) + 1 < getattr(scheduler, "total_steps", math.inf):  # OneCycleLR
                step(scheduler)
