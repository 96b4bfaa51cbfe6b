"""Steps the script's schedulers in the steps that the script does not see."""

import inspect
from collections.abc import Sequence
from typing import Any

from torch.optim import Optimizer
from torch.utils._pytree import tree_leaves

from distsgd.errors import LoopError, require


class Schedulers:
    """Watches which of them the loop steps every time. Others, such as one that counts epochs, are left alone."""

    def __init__(self, optimizers: Sequence[Optimizer]) -> None:
        self._optimizers = optimizers
        self._all: list[Any] = []
        self._positions: list[object] = []
        self._are_stepped: list[bool] | None = None

    def use(self, shared: Sequence[Any], is_scheduled: bool) -> None:
        """Find the schedulers among the objects that were passed to `steps()`."""
        found = [each for each in shared if _is_scheduler(each)]
        is_scheduled |= any(map(has_scheduler, self._optimizers))
        problem = "lets slow workers skip steps, so their scheduler would fall behind"
        require(found or not is_scheduled, "by_speed", True, problem, "write steps(total, scheduler)")
        if [*map(id, found)] != [*map(id, self._all)]:
            self._all, self._are_stepped = found, None

    @property
    def are_known(self) -> bool:
        return not self._all or self._are_stepped is not None

    def mark(self) -> None:
        self._positions = [*map(_position, self._all)]

    def compare(self, step: int) -> None:
        """Note which of them the loop has stepped since `mark`, in a step that other workers may skip."""
        stepped = [_position(each) != before for each, before in zip(self._all, self._positions, strict=True)]
        for each, now, before in zip(self._all, stepped, self._are_stepped or stepped, strict=True):
            if now != before:
                raise LoopError(
                    f"{type(each).__name__} was {'' if now else 'not '}stepped in step {step}, unlike before, so with "
                    "by_speed the workers' schedules would differ; step it in every step (SequentialLR joins several) "
                    "or between two loops over steps(), or compute the learning rate from step"
                )
        self._are_stepped = stepped

    def step(self) -> None:
        for each, is_stepped in zip(self._all, self._are_stepped or (), strict=False):
            if is_stepped:
                each.step()


def has_scheduler(optimizer: Optimizer) -> bool:
    return hasattr(optimizer.step, "_wrapped_by_lr_sched")


def _is_scheduler(each: Any) -> bool:
    """It has a state, and a method `step` that needs no arguments."""
    try:
        inspect.signature(each.step).bind()
    except AttributeError, TypeError, ValueError:
        return False
    return hasattr(each, "state_dict") and not isinstance(each, Optimizer)


def _position(scheduler: Any) -> object:
    if hasattr(scheduler, "last_epoch"):
        return scheduler.last_epoch
    return [each for each in tree_leaves(scheduler.state_dict()) if isinstance(each, int | float)]
