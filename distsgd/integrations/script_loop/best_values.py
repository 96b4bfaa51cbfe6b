"""Carries a script's best score, and its count for early stopping, over the epochs that it only passes through.

Their evaluations see the current model instead of the earlier ones. The script would forget its best score and
overwrite its best checkpoint, or stop because nothing improves.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from numbers import Real
from typing import Any

import numpy as np
import torch
from torch import Tensor

from distsgd.core.variables import DICTS, HOLDERS, LIBRARIES, each_scope, members_of, set_values, values_of, variables

NAMES = re.compile(r"(^|_)(best|lowest|min_val|max_val|bad|stale|patience|wait$|trigger_times)|improv|early_?stop")
STOPPER = re.compile("EarlyStop|Stopper")  # all numbers in an object of such a class count
FILES = re.compile("path|file|ckpt|checkpoint")
MOST_KEYS = 200  # a larger dict holds data, such as a vocabulary
RESTORES = (
    "repeats any evaluations that it has missed, on the current model. Afterwards it restores %s. If the script keeps "
    "its best model in memory, or a best score under an unusual name, it must resume from its own checkpoint"
)


class BestValues:
    """The script's numbers with such names. All machines share those that the training has changed."""

    def __init__(self) -> None:
        paths: list[str] = []
        each_scope(lambda scope: paths.extend(_paths(scope)))
        self._initial = values_of(paths)
        self._changed: dict[str, Any] = {}
        self._sums: dict[str, Any] = {}
        self._files: dict[str, bool] = {}  # by the text of a changed value: whether it has named a file

    def add_sums(self, paths: Sequence[str]) -> None:
        """Restore these too, such as the running sum of an epoch's losses, and the numbers of any `AverageMeter`."""
        meters = [name for name, each in variables().items() if type(each).__name__.endswith("Meter")]
        members = [f"{name}.{key}" for name, each in values_of(meters).items() for key in members_of(each)]
        self._sums = {path: each for path, each in values_of([*paths, *members]).items() if _is_number(each)}

    def note(self) -> None:
        """Call this just before a step begins."""
        for path, value in values_of([*self._initial]).items():
            if (_is_number(value) or _is_file(path, value)) and (
                path in self._changed or value is not self._initial[path]
            ):
                self._changed[path] = value
        texts = [each for each in self._changed.values() if type(each) is str]
        self._files = {each: self._files.get(each) or os.path.lexists(each) for each in texts}
        self._sums |= {path: _copied(each) for path, each in values_of([*self._sums]).items() if _is_number(each)}

    def reset(self) -> None:
        """Call this before each batch that trains nothing, so that the next evaluation looks like the first."""
        set_values({path: value for path, value in self._initial.items() if path in self._changed})

    def restore(self) -> None:
        """Call this when the script has caught up."""
        now = values_of([*self._sums])
        sums = {path: _like(now[path], each) for path, each in self._sums.items() if path in now}
        here = {path: each for path, each in self._changed.items() if not self._is_missing(each)}
        set_values(here | sums)

    def scores(self) -> dict[str, Any]:
        """Return as JSON what has changed."""
        state = _packed(self._changed)
        numbers = {path: each for path, each in state["numbers"].items() if isinstance(each, int | float | str)}
        return state | {"numbers": numbers, "files": self._files}

    def take_scores(self, scores: Mapping[str, Any]) -> None:
        """Give the script another machine's."""
        self.reset()
        self._changed = _unpacked(scores)
        self._files = dict(scores["files"])
        set_values({path: each for path, each in self._changed.items() if not self._is_missing(each)})

    def _is_missing(self, value: object) -> bool:
        return type(value) is str and bool(self._files.get(value)) and not os.path.lexists(value)

    def notice(self) -> str:
        """Return what the user must know before the script passes through its missed evaluations."""
        names = ", ".join(sorted(self._changed))
        return RESTORES % (f"only {names}" if names else "no variable, because it has seen no best score yet")

    def state_dict(self) -> dict[str, Any]:
        more = {"sums": self._sums and _packed(self._sums), "files": dict(self._files)}
        return _packed(self._changed) | {key: each for key, each in more.items() if each}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self._changed = _unpacked(state)
        self._sums = _unpacked(state["sums"]) if "sums" in state else {}
        self._files = dict(state.get("files", {}))


def _copied(number: Any) -> Any:
    """A script adds to a tensor in place."""
    return number.detach().clone() if isinstance(number, Tensor) else number


def _like(now: Any, number: Any) -> Any:
    return number.to(now.device, copy=True) if isinstance(now, Tensor) and isinstance(number, Tensor) else number


def _packed(values: Mapping[str, Any]) -> dict[str, Any]:
    numbers = {path: each.item() if isinstance(each, Tensor | np.generic) else each for path, each in values.items()}
    return {"numbers": numbers, "tensors": [path for path, each in values.items() if isinstance(each, Tensor)]}


def _unpacked(state: Mapping[str, Any]) -> dict[str, Any]:
    return dict(state["numbers"]) | {path: torch.tensor(state["numbers"][path]) for path in state["tensors"]}


def _paths(scope: Mapping[str, Any], prefix: str = "", takes_all: bool = False) -> Iterator[str]:
    """Yield paths such as `best_loss`, `state.best_loss` and `self.stopper.counter`."""
    for name, value in [*scope.items()]:
        if type(name) is not str or not name.isidentifier() or name.startswith("__"):
            continue
        if (takes_all or NAMES.search(name.lower())) and (value is None or _is_number(value) or _is_file(name, value)):
            yield prefix + name
        elif _holds_only_scores(name, value) and not takes_all:
            yield from _paths(members_of(value), f"{prefix}{name}.", takes_all=True)
        elif not prefix and (name in HOLDERS or may_hold_scores(value)):
            yield from _paths(members_of(value), f"{name}.")


def _holds_only_scores(name: str, value: object) -> bool:
    """Examples are an `EarlyStopping`, and `best = {"loss": inf}`."""
    if type(value) in DICTS:
        return bool(NAMES.search(name.lower())) and may_hold_scores(value)
    return bool(STOPPER.search(type(value).__name__))


def may_hold_scores(value: object) -> bool:
    """The objects of torch, such as ReduceLROnPlateau, are restored by their own state."""
    if type(value) in DICTS:
        return len(members_of(value)) <= MOST_KEYS
    return str(type(value).__module__).partition(".")[0] not in {*LIBRARIES, "builtins"}


def _is_file(name: str, value: object) -> bool:
    """A script may delete its last best checkpoint by such a name."""
    return type(value) is str and bool(FILES.search(name.lower()))


def _is_number(value: object) -> bool:
    return isinstance(value, Real | np.bool_) or (isinstance(value, Tensor) and value.dim() == 0)
