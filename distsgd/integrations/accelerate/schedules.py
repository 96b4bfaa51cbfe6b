"""Finds the schedules of a loop that uses Accelerate, and fits them to the epochs that the machines share."""

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from torch.optim.lr_scheduler import LRScheduler

from distsgd.core.variables import number_named
from distsgd.integrations.elastic.team import Team
from distsgd.integrations.patching import surround
from distsgd.integrations.schedule_lengths import SLACK, check_ends, likely_length, stated_length
from distsgd.integrations.script_loop.loop import TOTAL, Length
from distsgd.own_loop.ranks.watch import log

STEPS = "max_train_steps", "max_training_steps", "MAX_TRAIN_STEPS"  # the usual names in a script
EPOCHS = "num_train_epochs", "num_epochs", "epochs", "n_epochs", "EPOCHS", "NUM_EPOCHS"
MOST_BY_HAND = 8  # batches per step that are tried, if a script may accumulate without Accelerate
COUNTS_EPOCHS = "distsgd: takes the schedule of %d steps for %d epochs, which have fewer steps now. If not, %s"
COUNTS_STEPS = (
    "distsgd: takes the script's %d steps for the length of the training. If the script counts epochs instead, they "
    "have fewer steps now, and the schedule WILL NOT REACH ITS END. Then %s"
)
UNFITTED = f"If it counts steps, pass it to prepare() and {TOTAL}"


def schedulers_of(outer: Any, objects: Iterable[Any]) -> list[Any]:
    """A script need not prepare its scheduler. One that is part of another is saved by that."""
    found = [each for each in objects if isinstance(each, LRScheduler)]
    found = [each for each in found if any(getattr(each, "optimizer", None) is own for own in (outer, outer.optimizer))]
    parts = {id(part) for each in found for part in getattr(each, "_schedulers", ())}
    return sorted((each for each in found if id(each) not in parts), key=lambda each: type(each).__name__)


def fit_schedules(accelerator: Any, team: Team, schedulers: Sequence[Any], whole: int, share: int | None) -> Length:
    """Return the number of steps, if the user, the script or a schedule tells it.

    `whole` counts the batches of the loader on which the script has measured its schedule, and `share` this machine's.
    Accelerate steps a schedule once for each process. One that counts whole epochs needs that for each machine too.
    """
    accumulation = accelerator.gradient_accumulation_steps
    whole_epoch = math.ceil(whole / accumulation)
    own_epoch = math.ceil((share or 0) / accumulation)
    are_shorter = team.machines > 1 and not team.has_own_data and share != whole > 0
    total = team.total_steps or _steps_of_script(own_epoch)
    is_guess = False
    unfitted = [*schedulers]
    for wrapper in (each for each in accelerator._schedulers if each.scheduler in schedulers):
        if not (length := likely_length(wrapper.scheduler, whole_epoch)):
            continue
        is_stated = stated_length(wrapper.scheduler) is not None
        is_repeated = wrapper.step_with_optimizer and not wrapper.split_batches
        steps = length // (accelerator.num_processes if is_repeated else 1)
        epochs = _epochs_in(length, whole, accumulation) if are_shorter else 0
        if total and (team.total_steps or epochs):
            _repeat(wrapper, min(steps / total, math.inf if team.total_steps else team.machines))
        elif epochs:
            log.warning(COUNTS_EPOCHS, length, epochs, TOTAL)
            _repeat(wrapper, min(steps / (epochs * own_epoch), team.machines))
            total = epochs * own_epoch if is_stated else None
            is_guess = is_stated
        elif are_shorter and not total and (epochs := _epochs_of_script(length, whole)):
            log.warning(COUNTS_EPOCHS, length, epochs, TOTAL)
            _repeat(wrapper, team.machines)
        elif is_stated and not total:
            total = steps
            if are_shorter:
                log.warning(COUNTS_STEPS, steps, TOTAL)
        elif not total or total < (1 - SLACK) * steps:
            continue
        unfitted.remove(wrapper.scheduler)
    if are_shorter:
        check_ends(unfitted, total, whole_epoch, UNFITTED)
    return Length(total or next(filter(None, map(stated_length, unfitted)), None), is_guess)


def _steps_of_script(own_epoch: int) -> int | None:
    """A script may have computed its number from the whole loader. Then it has too few epochs to reach it."""
    steps = number_named(STEPS)
    epochs = number_named(EPOCHS)
    if steps and epochs and own_epoch:
        return steps if steps <= epochs * own_epoch else None
    if steps and own_epoch:
        log.warning(COUNTS_STEPS, steps, TOTAL)
    return steps


def _epochs_in(length: int, batches: int, accumulation: int) -> int:
    """Return the whole number of epochs that has so many steps, or 0. Scripts round in one of three ways."""
    for per_epoch in (math.ceil(batches / accumulation), batches // accumulation, batches / accumulation):
        epochs = round(length / per_epoch) if per_epoch else 0
        if abs(epochs * per_epoch - length) < 1:
            return epochs
    return 0


def _epochs_of_script(length: int, batches: int) -> int:
    """Return the script's epochs if they explain the length, or 0. It may accumulate by hand, or omit a short batch."""
    epochs = number_named(EPOCHS) or 0
    per_epoch = [count / each for count in (batches, batches - 1) for each in range(1, MOST_BY_HAND + 1)]
    lengths = [epochs * rounded for each in per_epoch for rounded in (each, math.floor(each), math.ceil(each))]
    return epochs if any(abs(each - length) < 1 for each in lengths) else 0


def _repeat(wrapper: Any, times: float) -> None:
    """Advance a schedule so many `times` in each step. One that is stepped between two epochs counts those."""
    scheduler = wrapper.scheduler
    times = max(1, round(times) if abs(times - round(times)) < SLACK * times else times)  # near enough, as with DDP

    def step(once: Callable[..., None], *arguments: Any, **options: Any) -> None:
        before = scheduler.last_epoch
        once(*arguments, **options)
        if (stride := scheduler.last_epoch - before) and wrapper.gradient_state.in_dataloader:
            steps = round(before / stride / times)
            for _ in range(round((steps + 1) * times) - round(steps * times) - 1):
                if scheduler.last_epoch + 1 < getattr(scheduler, "total_steps", math.inf):  # or OneCycleLR raises
                    once(*arguments, **options)

    if times > 1:
        surround(wrapper, "step", step)
