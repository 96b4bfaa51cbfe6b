"""Finds the schedules of a loop that uses Accelerate, and fits them to the epochs that the machines share."""

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from torch.optim.lr_scheduler import LRScheduler

from distsgd.core.joined import joined
from distsgd.integrations.elastic.team import Team
from distsgd.integrations.parts import surround
from distsgd.own_loop.watch import log

TOTAL = f"give the number of steps as {'--set ' if joined() else ''}total_steps=N"


class Length(NamedTuple):
    steps: int | None
    is_guess: bool  # the schedule looks like a number of epochs, but the script may count its steps


def schedulers_of(outer: Any, objects: Iterable[Any]) -> list[Any]:
    """A script need not prepare its scheduler. One that is part of another is saved by that."""
    found = [each for each in objects if isinstance(each, LRScheduler)]
    found = [each for each in found if any(getattr(each, "optimizer", None) is own for own in (outer, outer.optimizer))]
    parts = {id(part) for each in found for part in getattr(each, "_schedulers", ())}
    return sorted((each for each in found if id(each) not in parts), key=lambda each: type(each).__name__)


def fit_schedules(accelerator: Any, team: Team, schedulers: Sequence[Any], whole: int, share: int | None) -> Length:
    """Return the number of steps, if the user or a schedule tells it. `whole` and `share` count an epoch's batches.

    Accelerate steps a schedule once for each process, because scripts measure it on the whole loader.
    If this one has done so, its schedule must also be stepped for each machine.
    """
    total, accumulation = team.total_steps, accelerator.gradient_accumulation_steps
    whole_epoch, is_guess = math.ceil(whole / accumulation), False
    for wrapper in accelerator._schedulers:
        known = _length_of(wrapper.scheduler)
        if not (length := known or getattr(wrapper.scheduler, "T_max", None)):  # T_max may count epochs
            continue
        is_repeated = wrapper.step_with_optimizer and not wrapper.split_batches
        steps = length // (accelerator.num_processes if is_repeated else 1)
        counts_epochs = is_repeated and whole_epoch and length % whole_epoch == 0 and not team.has_own_data
        if total and is_repeated:
            _repeat(wrapper, max(1, round(steps / total)))
        elif not known:
            if counts_epochs:
                log.warning("distsgd: epochs are shorter now. If T_max=%d counts steps, %s", length, TOTAL)
            continue
        elif counts_epochs and share:
            total, is_guess = length // whole_epoch * math.ceil(share / accumulation), True
            _repeat(wrapper, team.machines)
            text = "distsgd: takes the schedule of %d steps for %d epochs, which are %d steps now. If not, %s"
            log.warning(text, length, length // whole_epoch, total, TOTAL)
        total = total or steps
    return Length(total or next(filter(None, map(_length_of, schedulers)), None), is_guess)


def _length_of(scheduler: Any) -> int | None:
    """Know the schedules of transformers, and OneCycleLR. Others may be stepped once per epoch."""
    for function in getattr(scheduler, "lr_lambdas", ()):
        if length := getattr(function, "keywords", {}).get("num_training_steps"):
            return int(length)
    return getattr(scheduler, "total_steps", None)


def _repeat(wrapper: Any, times: int) -> None:
    def step(once: Callable[..., None], *arguments: Any, **options: Any) -> None:
        for _ in range(times if wrapper.gradient_state.sync_gradients else 1):
            once(*arguments, **options)

    surround(wrapper, "step", step)
