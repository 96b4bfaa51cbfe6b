"""Carries a script's best score, and its count for early stopping, over the epochs that it only passes through.

Their evaluations see the current model instead of the earlier ones. The script would forget its best score and
overwrite its best checkpoint, or stop because nothing improves.
"""

import re
from collections.abc import Iterator, Mapping
from numbers import Real
from typing import Any

import numpy as np
import torch
from torch import Tensor

from distsgd.core.variables import HOLDERS, set_values, values_of, variables

NAMES = re.compile(r"(^|_)(best|lowest|min_val|max_val|bad|stale|patience|wait$|trigger_times)|improv|early_?stop")
STOPPER = re.compile("EarlyStop|Stopper")  # all numbers in an object of such a class count


class BestValues:
    """The script's numbers with such names. All machines share those that the training has changed."""

    def __init__(self) -> None:
        self._initial = values_of([*_paths(variables())])
        self._changed: dict[str, Any] = {}

    def note(self) -> None:
        """Call this just before a step begins."""
        for path, value in values_of([*self._initial]).items():
            if _is_number(value) and (path in self._changed or value is not self._initial[path]):
                self._changed[path] = value

    def reset(self) -> None:
        """Call this before each batch that trains nothing, so that the next evaluation looks like the first."""
        set_values({path: value for path, value in self._initial.items() if path in self._changed})

    def restore(self) -> None:
        """Call this when the script has caught up."""
        set_values(self._changed)

    def state_dict(self) -> dict[str, Any]:
        values = self._changed.items()
        numbers = {path: each.item() if isinstance(each, Tensor | np.generic) else each for path, each in values}
        return {"numbers": numbers, "tensors": [path for path, each in values if isinstance(each, Tensor)]}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        tensors = {path: torch.tensor(state["numbers"][path]) for path in state["tensors"]}
        self._changed = state["numbers"] | tensors


def _paths(scope: Mapping[str, Any], prefix: str = "", is_stopper: bool = False) -> Iterator[str]:
    """Yield paths such as `best_loss`, `self.best_loss` and `self.stopper.counter`."""
    for name, value in scope.items():
        holds_stopper = bool(STOPPER.search(type(value).__name__)) and not is_stopper
        if value is None or _is_number(value):
            if is_stopper or NAMES.search(name.lower()):
                yield prefix + name
        elif holds_stopper or (name in HOLDERS and not prefix):
            yield from _paths(getattr(value, "__dict__", {}), f"{prefix}{name}.", holds_stopper)


def _is_number(value: object) -> bool:
    return isinstance(value, Real | np.bool_) or (isinstance(value, Tensor) and value.dim() == 0)
