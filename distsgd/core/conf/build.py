"""Build objects from configuration nodes: `_target_` names a callable, and the other keys are its arguments.

Workers use this instead of Hydra's `instantiate`, so only the launching process imports Hydra.
"""

import dataclasses
import difflib
import inspect
import re
import types
import typing
from annotationlib import Format
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from pkgutil import resolve_name
from typing import Any

from distsgd.core.conf import names, secrets
from distsgd.errors import ConfigError, require

Node = dict[str, Any]
"""The settings of a group. The keys depend on the class or function that `_target_` names."""
_SCALARS = {int: "a whole number", float: "a number", bool: "true or false", str: "a name", type(None): "null"}
_LISTS = (list, tuple, Sequence)


def nearest(name: str, known: Iterable[str]) -> str:
    """Return a hint for a misspelt name: the closest known names, then all of them."""
    names = sorted(known)
    close = [other for other in names if name and other.startswith(name)][:3]
    close = close or [other for other in names if name.lower() == other.lower()]
    close = close or difflib.get_close_matches(name, names, n=3, cutoff=0.5)
    hint = f"did you mean {' or '.join(close)}? " if close else ""
    rest = f", and {len(names) - 40} more" if len(names) > 40 else ""
    return f"{hint}known: {', '.join(names[:40]) or 'none'}{rest}"


def misplaced(name: str, node: Mapping[str, Any], path: str, known: Iterable[str]) -> str:
    """Return a hint for a key that belongs one level deeper in `node`, or else a hint for a misspelt name."""
    right = [f"{path}.{key}.{name}" for key, inner in node.items() if isinstance(inner, dict) and name in inner]
    return f"did you mean {' or '.join(right)}?" if right else nearest(name, known)


def locate(target: object, key: str) -> Callable[..., Any]:
    """Import the callable that `target` ("package.module.name") names. `key` is its group, for messages."""
    key = f"{key}._target_"
    if not isinstance(target, str):
        raise ConfigError(key, target, "must name what to call, as package.module.name")
    try:
        name = names.full(target)
        found: Callable[..., Any] = (resolve_name if name.startswith(f"{names.PACKAGE}.") else names.load)(name)
    except (ImportError, AttributeError, ValueError) as error:
        remedy = "put its module on PYTHONPATH or start from its folder"
        if isinstance(error, AttributeError) and isinstance(error.obj, types.ModuleType) and error.name:
            public = [name for name, value in vars(error.obj).items() if callable(value) and not name.startswith("_")]
            remedy = nearest(error.name, public)
        raise ConfigError(key, target, f"cannot be imported ({error})", remedy) from error
    require(callable(found), key, target, "is not callable")
    return found


def dotted(node: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return every value of a node by its dotted key, including the nested mappings themselves."""
    found = {}
    for key, value in node.items():
        found[f"{prefix}{key}"] = value
        if isinstance(value, dict):
            found |= dotted(value, f"{prefix}{key}.")
    return found


def targets(node: object) -> Iterator[str]:
    """Yield every `_target_` in a node, including nested ones."""
    if isinstance(node, dict):
        if isinstance(target := node.get("_target_"), str):
            yield target
        node = [*node.values()]
    if isinstance(node, list):
        for each in node:
            yield from targets(each)


def renamed(node: Any, rename: Callable[[str], str]) -> Any:
    """Return a copy of a node with `rename` applied to every `_target_`."""
    if isinstance(node, dict):
        return {
            key: rename(value) if key == "_target_" and isinstance(value, str) else renamed(value, rename)
            for key, value in node.items()
        }
    return [renamed(each, rename) for each in node] if isinstance(node, list) else node


def build(node: Mapping[str, Any], key: str, *args: Any, **given: Any) -> Any:
    """Call the node's `_target_` with `args`, the node's other keys and `given`. `key` names the node in messages."""
    target = locate(node.get("_target_"), key)
    options = {name: value for name, value in node.items() if name != "_target_"}
    check_options(target, options, key, len(args), given)
    for name, value in options.items():
        if isinstance(value, dict) and "_target_" in value:
            options[name] = build(value, f"{key}.{name}")
        else:
            options[name] = secrets.filled_in(f"{key}.{name}", value)
    try:
        return target(*args, **options, **given)
    except ConfigError:
        raise
    except (ValueError, TypeError, IndexError, RuntimeError) as error:
        raise as_config_error(error, key) from error


def as_config_error(error: Exception, key: str = "") -> ConfigError:
    """Give a key to an error from a user's code: the one in a text like "algorithm.H=0: why", or else `key`."""
    if isinstance(error, ConfigError) and error.key:
        return error
    named = re.fullmatch(r"([\w.]+)(?:=(.*?))?: (.+)", str(error), re.DOTALL)
    if named and (named[2] is not None or not key or named[1].startswith(f"{key}.")):
        return ConfigError(named[1], ... if named[2] is None else named[2], named[3])
    return ConfigError(key, ..., secrets.removed(str(error)) or type(error).__name__)


def parameters_of(target: Callable[..., Any]) -> Mapping[str, inspect.Parameter]:
    """Return a callable's parameters, also if its annotations have names that only a type checker imports."""
    return inspect.signature(target, annotation_format=Format.FORWARDREF).parameters


@lru_cache(maxsize=1024)
def _signature(target: Callable[..., Any]) -> tuple[list[inspect.Parameter], dict[str, Any]]:
    """Return the parameters and type hints of a callable."""
    parameters = list(parameters_of(target).values())
    # The hints of inherited dataclass fields can only be evaluated on the class, not on its __init__.
    annotated = target.__init__ if inspect.isclass(target) and not dataclasses.is_dataclass(target) else target
    try:
        return parameters, typing.get_type_hints(annotated)
    except NameError, TypeError, AttributeError, SyntaxError:  # annotations that only a type checker can read
        return parameters, {}


def check_options(target: Any, options: Mapping[str, Any], key: str, positional: int, given: Iterable[str]) -> None:
    parameters, hints = (_signature if isinstance(target, Hashable) else _signature.__wrapped__)(target)
    if any(each.kind is each.VAR_KEYWORD for each in parameters[positional:]):
        return
    settings = {each.name for each in parameters[positional:]} - set(given)
    for name, value in options.items():
        if name not in settings:
            problem = f"{getattr(target, '__qualname__', target)} has no such setting"
            raise ConfigError(f"{key}.{name}", ..., problem, nearest(name, settings))
        if name in hints and not _fits(value, hints[name]):
            remedy = "remove the quotes" if re.fullmatch(r"'[-+]?[\d.]+([eE][-+]?\d+)?'", repr(value)) else ""
            raise ConfigError(f"{key}.{name}", repr(value), f"must be {_describe(hints[name])}", remedy)


def fits(target: Callable[..., Any], name: str, value: object) -> bool:
    """Return whether a value fits the type hint of a callable's parameter. Any value does if there is no hint."""
    _, hints = (_signature if isinstance(target, Hashable) else _signature.__wrapped__)(target)
    return name not in hints or _fits(value, hints[name])


def _fits(value: Any, hint: Any) -> bool:
    """Return whether a value fits a type hint. Types that YAML does not have are left for the target to check."""
    origin, options = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Literal:
        return value in options
    if origin in (typing.Union, types.UnionType):
        checkable = [option for option in options if option in _SCALARS or typing.get_origin(option)]
        return any(_fits(value, option) for option in checkable or options)
    if origin in _LISTS and {*options} <= {*_SCALARS, ...}:
        return isinstance(value, list)
    if hint in (int, float):
        return isinstance(value, int | hint) and not isinstance(value, bool)
    return hint not in (bool, str, type(None)) or isinstance(value, hint)


def _describe(hint: Any) -> str:
    origin, options = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Literal:
        return "one of " + ", ".join(map(str, options))
    if origin in (typing.Union, types.UnionType):
        return " or ".join(map(_describe, options))
    return "a list, [a,b]" if origin in _LISTS else _SCALARS.get(hint, str(hint))
