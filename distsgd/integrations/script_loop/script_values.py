"""Carries what a training has changed among the script's variables over the steps that it only passes through.

Their evaluations see the current model instead of the earlier ones. The script would forget its best score, overwrite
its best model, or stop because nothing improves.
"""

import re
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy
from torch.optim import Optimizer
from torch.utils._pytree import tree_leaves

from distsgd.core.variables import DICTS, all_values, set_values
from distsgd.integrations.script_loop import output_names
from distsgd.integrations.script_loop.plain_values import MAPPINGS, NUMBERS, SEQUENCES, IsLiveError, packed, unpacked
from distsgd.integrations.split.side_effects import trace_of
from distsgd.own_loop.script.flat_model import local

SCORES = re.compile(r"best|lowest|bad|stale|patience|wait|trigger|improv|stop")  # other whole numbers may count steps
DATA = {*SEQUENCES.values(), *MAPPINGS.values(), Tensor, np.ndarray}
PASSING = 2  # a variable that gets a new value in so many steps in a row only serves one step, as a batch does


class ScriptValues:
    """The variables of one training's script, by their paths. All machines share those that have changed."""

    def __init__(self) -> None:
        self._initial: dict[str, Any] = {}  # the numbers and texts before the first step
        self._traces: dict[str, object] = {}  # of all values at that time
        self._identities: dict[str, int] = {}  # likewise
        self._numbers: dict[str, Any] = {}  # before the running step
        self._lengths: dict[str, int] = {}  # of the lists, likewise
        self._latest: dict[str, int] = {}  # the identities, likewise
        self._streaks = Counter[str]()  # of steps with a new identity
        self._changed: set[str] = set()
        self._restored: dict[str, int] = {}  # the whole numbers that another machine or a checkpoint has given
        self._true_items = Counter[str]()  # that each list has got in the running replay
        self._loaded: dict[str, Any] | None = None  # until the script has caught up

    @property
    def lost(self) -> list[str]:
        """The paths whose values the loaded state lacks, because they are no plain data."""
        return [*self._loaded["lost"]] if self._loaded else []

    def note(self) -> None:
        """Call this just before a step begins."""
        values = all_values()
        self._loaded = None
        self._numbers = {path: _copied(each) for path, each in values.items() if _is_number(each)}
        self._lengths = {path: len(each) for path, each in values.items() if type(each) is list}
        before, self._latest = self._latest, {path: id(each) for path, each in values.items()}
        if not self._identities:
            self._initial = self._numbers
            self._identities = self._latest
            self._traces = {path: trace_of([each]) for path, each in values.items() if _is_data(each)}
        renewed = [path for path, each in self._latest.items() if each != before.get(path)]
        self._streaks = Counter({path: self._streaks[path] + 1 for path in renewed})
        self._changed |= {path for path, each in self._numbers.items() if each is not self._initial.get(path, self)}

    def has_gone_back(self, steps: int) -> bool:
        """Return whether a restored counter of steps has its own count again, as that of a `for` over a range does."""
        counters = {path: each for path, each in self._restored.items() if abs(each - steps) <= 1}
        return any(type(now := self._numbers.get(path)) is int and now < each for path, each in counters.items())

    def undo_step(self) -> None:
        """Take back what the script has counted in a step that it must repeat."""
        self._loaded = None
        set_values({path: _copied(each) for path, each in self._numbers.items()})
        for path, each in all_values().items():
            if type(each) is list and path in self._lengths and id(each) == self._latest[path]:
                del each[self._lengths[path] :]

    def reset(self) -> None:
        """Call this before each batch that trains nothing, so that the next evaluation looks like the first."""
        values = all_values()
        scores = (path for path in self._initial if path in values and _is_score(path, values[path]))
        set_values({path: _copied(self._initial[path]) for path in scores})
        for path, state in self._loaded["values"].items() if self._loaded else ():  # lists get their true history
            if type(own := values.get(path)) is list and type(state) is list and state[0] == "list":
                with suppress(LookupError):
                    for place in range(self._true_items[path], min(len(own), len(state[1]))):
                        own[place] = unpacked(state[1][place], values)
                self._true_items[path] = len(own)

    def restore(self) -> bool:
        """Call this when the script has caught up. Return whether its counters are among the values."""
        state, self._loaded = self._loaded, None
        if state and "outputs" in state:
            output_names.restore(state["outputs"])
        self.take(values := state["values"] if state else {})
        self._restored = {path: each for path, each in values.items() if type(each) is int}
        return bool(state and state["is_whole"])

    def scores(self) -> dict[str, Any]:
        """Return as JSON the numbers that have changed, but not in every step."""
        paths = (path for path in self._changed if path in self._numbers and self._streaks[path] < PASSING)
        return {path: packed(self._numbers[path], {}, ()) for path in paths}

    def take(self, states: Mapping[str, Any]) -> None:
        """Give the script another machine's values. Lists and dictionaries change in place, as others may hold them."""
        values = all_values()
        for path, state in states.items():
            with suppress(LookupError):
                old: Any = values.get(path)
                new = unpacked(state, values)
                if type(old) is type(new) is list:
                    old[:] = new
                elif type(old) is type(new) in DICTS and id(old) == self._identities.get(path):
                    old.clear()
                    old.update(new)
                else:
                    set_values({path: new})
        self._changed |= {*states}

    def state_dict(self) -> dict[str, Any]:
        if self._loaded is not None:
            return self._loaded
        values = all_values() if self._identities else {}
        kept = {path: each for path, each in values.items() if id(each) == self._identities.get(path)}
        named = {id(each): path for path, each in kept.items()}
        live = {local(each).untyped_storage().data_ptr() for owner in kept.values() for each in _tensors_of(owner)}
        states: dict[str, Any] = {}
        lost = []
        for path, value in values.items():
            if self._is_carried(path, value, path in kept) and path.rpartition(".")[0] not in states:
                try:
                    states[path] = packed(value, named, live)
                except IsLiveError:
                    continue
                except TypeError, RecursionError:
                    lost += [path] * (type(value) not in (tuple, *DICTS))  # the members of a dictionary come next
        numbers = {path: packed(each, {}, ()) for path, each in self._numbers.items() if path in self._changed}
        return {"values": states | numbers, "lost": lost, "is_whole": True, "outputs": output_names.state_of(values)}

    def _is_carried(self, path: str, value: Any, is_kept: bool) -> bool:
        """A dictionary of settings is carried by its members, so that the user can change the others."""
        if not _is_data(value) or self._streaks[path] >= PASSING or getattr(value, "requires_grad", False) is True:
            return False
        is_namespace = is_kept and type(value) in DICTS and any(f"{path}.{key}" in self._initial for key in value)
        return not is_namespace and trace_of([value]) != self._traces.get(path)

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self._loaded = state
        self._true_items.clear()


def of_earlier_release(best: Mapping[str, Any], lists: Mapping[str, Any]) -> dict[str, Any]:
    """Convert what 9d4f8c29 has stored: the values with certain names."""
    states = {}
    for part in filter(None, [best, best.get("sums")]):
        for path, each in part["numbers"].items():
            is_text = isinstance(each, str)
            states[path] = ["text", each, best.get("files", {}).get(each)] if is_text else each
        states |= {path: ["tensor", part["numbers"][path], "float32", "cpu"] for path in part["tensors"]}
    states |= {path: packed(each["entries"], {}, ()) for path, each in lists.items()}
    return {"values": states, "lost": [], "is_whole": False}


def _is_number(value: Any) -> bool:
    """Texts count too. Asking a proxy for its `__class__` would run its code."""
    kind = type(value)
    is_single = kind is Tensor and value.dim() == 0 and not (value.is_leaf and value.requires_grad)
    return kind in NUMBERS or kind is str or issubclass(kind, np.number | np.bool_) or is_single


def _is_score(path: str, value: Any) -> bool:
    is_named = SCORES.search(path.partition(":")[2].lower())
    return _is_number(value) and bool(is_named or type(value) not in (int, bool, str))


def _is_data(value: Any) -> bool:
    kind = type(value)
    return (kind in DATA or issubclass(kind, nn.Module) or kind.__name__ == "DataFrame") and not _is_number(value)


def _copied(number: Any) -> Any:
    """A script adds to a tensor in place."""
    return number.detach().clone() if isinstance(number, Tensor) else number


def _tensors_of(owner: Any) -> list[Tensor]:
    if issubclass(type(owner), nn.Module):
        tensors = [*owner.parameters(), *owner.buffers()]
    else:
        tensors = tree_leaves([*owner.state.values()]) if issubclass(type(owner), Optimizer) else []
    return [each for each in tensors if isinstance(each, Tensor) and each.layout is torch.strided and not is_lazy(each)]
