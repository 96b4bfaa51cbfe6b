"""Reads where a learning-rate schedule ends, and tells the user if that is not where the training does."""

import inspect
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from distsgd.own_loop.ranks.watch import log

MOST_EPOCHS = 1000  # that are searched for the end of a function
SLACK = 0.1  # of a schedule's length. Scripts round their numbers of steps in many ways


def stated_length(scheduler: Any) -> int | None:
    """Know the schedules of transformers and diffusers, and OneCycleLR. They are stepped in every step."""
    for function in getattr(scheduler, "lr_lambdas", ()):
        values = getattr(function, "keywords", {})
        with suppress(TypeError, ValueError):
            values = inspect.getclosurevars(function).nonlocals
        if length := values.get("num_training_steps"):
            return int(length)
    return getattr(scheduler, "total_steps", None)


def likely_length(scheduler: Any, epoch: int) -> int | None:
    """Return a length that may also count epochs, or one cycle. A function is tried at the multiples of `epoch`."""
    if hasattr(scheduler, "_milestones"):  # SequentialLR
        last = likely_length(scheduler._schedulers[-1], epoch)
        return last and last + max(scheduler._milestones, default=0)
    if length := stated_length(scheduler) or getattr(scheduler, "T_max", None):
        return int(length)
    if getattr(scheduler, "end_factor", 0) < getattr(scheduler, "start_factor", 1) and hasattr(
        scheduler, "total_iters"
    ):
        return int(scheduler.total_iters)
    ends = (epoch * count for count in range(1, MOST_EPOCHS + 1))
    return next((end for each in _functions(scheduler) for end in ends if _stops_falling(each, end)), None)


def has_no_end(scheduler: Any) -> bool:
    """Return whether the rate only warms up and then stays, or follows a metric."""
    with suppress(Exception):
        for function in _functions(scheduler):
            rates = [function(2**power) for power in range(24)]
            return rates == sorted(rates)
    return type(scheduler).__name__ in ("ReduceLROnPlateau", "ConstantLR")


def check_ends(schedulers: Iterable[Any], total: int | None, epoch: int, remedy: str) -> None:
    """These are stepped in every step, of which an `epoch` would have so many on one machine."""
    for each in schedulers:
        length = likely_length(each, epoch)
        if length and total and total < (1 - SLACK) * length:
            text = "distsgd: the training has %d steps, so its %s of %d steps WILL NOT REACH ITS END. %s"
            log.warning(text, total, type(each).__name__, length, remedy)
        elif not (length and total) and not has_no_end(each):
            text = "distsgd: epochs have fewer steps now, and the schedule %s MAY NOT END with the training. %s"
            log.warning(text, type(each).__name__, remedy)


def _functions(scheduler: Any) -> list[Callable[[int], float]]:
    """An object that can be called may have a state, so it is not tried."""
    functions = getattr(scheduler, "lr_lambdas", [])[:1]
    return [each for each in functions if inspect.isfunction(getattr(each, "func", each))]


def _stops_falling(function: Callable[[int], float], step: int) -> bool:
    with suppress(Exception):  # the script's own function may fail beyond its end
        rate = function(step)
        return step > 1 and function(step - 2) > function(step - 1) > rate and (rate <= 0 or function(step + 1) >= rate)
    return False
