"""Converts an algorithm's state to plain containers that `torch.load(weights_only=True)` can read, and back.

Saving a handle waits for its value. The restored handle has that value at once.
"""

import dataclasses
import sys
from collections.abc import Mapping
from typing import Any

from torch import Tensor

from distsgd.core.handles import Ready
from distsgd.core.real.driver import drive
from distsgd.core.vectors import as_it_is

KIND = "kind"  # the key that says what an encoded dict stands for


def encode(value: Any) -> Any:
    if value is None or isinstance(value, bool | int | float | str | Tensor):
        return value
    if isinstance(value, list):
        return [encode(each) for each in value]
    if isinstance(value, tuple):
        return {KIND: "tuple", "items": [encode(each) for each in value]}
    if isinstance(value, dict):
        return {KIND: "dict", "items": [[encode(key), encode(each)] for key, each in value.items()]}
    if dataclasses.is_dataclass(type(value)):
        fields = {name: encode(each) for name, each in state_of(value).items()}
        return {KIND: f"{type(value).__module__}:{type(value).__qualname__}", "fields": fields}
    if hasattr(value, "__await__"):
        return {KIND: "handle", "value": encode(drive(value))}  # a virtual handle is complete, and never waits
    raise TypeError(
        f"a checkpoint cannot hold a {type(value).__qualname__}: an algorithm's state is made of vectors, numbers, "
        "containers, dataclasses and handles"
    )


def decode(value: Any) -> Any:
    if isinstance(value, list):
        return [decode(each) for each in value]
    if not isinstance(value, dict):
        return value
    kind = value[KIND]
    if kind == "tuple":
        return tuple(decode(each) for each in value["items"])
    if kind == "dict":
        return {decode(key): decode(each) for key, each in value["items"]}
    if kind == "handle":
        return Ready(decode(value["value"]))
    return from_attributes(_state_class(kind), {name: decode(each) for name, each in value["fields"].items()})


def _state_class(kind: str) -> Any:
    """Find a dataclass by name. Only loaded modules are searched, so a checkpoint cannot make other code run."""
    module, _, name = kind.partition(":")
    for place in (module, f"distsgd.{module}"):  # the first release stored names without the package
        found: Any = sys.modules.get(place)
        for part in name.split("."):
            found = getattr(found, part, None)
        if isinstance(found, type) and dataclasses.is_dataclass(found):
            return found
    raise ValueError(f"the checkpoint holds a {kind}, which is not a state of the configured algorithm")


def state_of(value: Any) -> dict[str, Any]:
    """Return a dataclass's fields, and any attributes that the algorithm has added."""
    declared = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return declared | getattr(value, "__dict__", {})


def from_attributes(kind: Any, values: dict[str, Any]) -> Any:
    """Build a dataclass from the result of `state_of`."""
    declared = {field.name for field in dataclasses.fields(kind)}
    state = kind(**{name: each for name, each in values.items() if name in declared})
    for name, each in values.items():
        if name not in declared:
            setattr(state, name, each)
    return state


def instances_in(state: Any, kind: Any) -> list[Any]:
    """Return all values of a type in nested dataclasses and containers, in the same order on every worker."""
    if isinstance(state, kind):
        return [state]
    if dataclasses.is_dataclass(type(state)):
        state = [getattr(state, field.name) for field in dataclasses.fields(state)]
    children = state.values() if isinstance(state, dict) else state if isinstance(state, list | tuple) else ()
    return [found for child in children for found in instances_in(child, kind)]


def without_messages(state: Any, kept: Any = (), instead: Mapping[int, Any] | None = None) -> Any:
    """Copy a state without its handles. Those of the type `kept` stay, or are replaced by `instead[id(handle)]`."""

    def is_dropped(value: Any) -> bool:
        is_handle = hasattr(value, "__await__") and not isinstance(value, kept)
        return is_handle or (isinstance(value, tuple) and any(map(is_dropped, value)))

    def copy(value: Any) -> Any:
        if isinstance(value, kept):
            return value if instead is None else instead[id(value)]
        if dataclasses.is_dataclass(type(value)):
            return from_attributes(type(value), {name: copy(each) for name, each in state_of(value).items()})
        if isinstance(value, list):
            return [copy(each) for each in value if not is_dropped(each)]
        if isinstance(value, dict):
            return {key: copy(each) for key, each in value.items() if not is_dropped(each)}
        if is_dropped(value):
            return None
        if type(value) is tuple:
            return tuple(map(copy, value))
        return as_it_is(value) if isinstance(value, Tensor) else value

    return copy(state)
