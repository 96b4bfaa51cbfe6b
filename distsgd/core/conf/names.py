"""Short `_target_`s: `algorithms.sgp.SGP` means `distsgd.algorithms.sgp.SGP`.

Identities hash the short form, and stored files have it. If the user has a module of the same name, theirs wins.
"""

import pkgutil
import sys
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any

PACKAGE = "distsgd"
ROOMS = ("algorithms", "models", "runner")


def short(target: str) -> str:
    """Return the name without `distsgd.`, which is the form that identities hash."""
    bare = target.removeprefix(f"{PACKAGE}.")
    return bare if bare.partition(".")[0] in ROOMS else target


def full(target: str) -> str:
    """Return the name to import: add `distsgd.` to a short name, unless it belongs to a user's module."""
    room, *inside = target.split(".")
    if room not in ROOMS:
        return target
    modules = [".".join([room, *inside[:end]]) for end in range(1, len(inside))]
    is_theirs = any(map(_theirs, modules)) or (len(inside) < 2 and _theirs(room) is not None and _has(target))
    return target if is_theirs else f"{PACKAGE}.{target}"


def standard(target: str) -> str:
    """Return the full name, with module:Class written as module.Class."""
    return full(target.replace(":", "."))


def _has(target: str) -> bool:
    """Return whether a user's package, such as their own `models`, defines the target."""
    try:
        load(target)
    except Exception as error:  # other errors are reported when the target is built
        return not isinstance(error, AttributeError)
    return True


def load(target: str) -> Any:
    """Import a user's object, and leave the process's import hooks as they were."""
    was_installed = FINDER in sys.meta_path
    install()
    try:
        return pkgutil.resolve_name(target)
    finally:
        if not was_installed:
            sys.meta_path[:] = [each for each in sys.meta_path if each is not FINDER]


def install() -> None:
    """Let the user's `algorithms`, `models` and `runner` be imported. Only the runner's processes keep it so."""
    if FINDER not in sys.meta_path:
        sys.meta_path.insert(0, FINDER)


def _theirs(name: str) -> ModuleSpec | None:
    """Find the user's module of this name. Plain folders and other checkouts of this project do not count."""
    found = _outside(name)
    return found if found is not None and found.loader is not None else None


def _outside(name: str) -> ModuleSpec | None:
    *outer, _ = name.split(".")
    places = [Path(entry) for entry in sys.path if not Path(entry, "runner/data/digits.csv.gz").exists()]
    try:
        return PathFinder.find_spec(name, [str(place.joinpath(*outer)) for place in places])
    except ModuleNotFoundError:  # a folder without __init__.py, whose parent has not been imported
        return None


class _UsersOwn(MetaPathFinder):
    """An editable installation puts our checkout on sys.path, where its folders would hide the user's modules."""

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name.partition(".")[0] not in ROOMS:
            return None
        others = (each.find_spec(name, path, target) for each in sys.meta_path if each not in (self, PathFinder))
        found = _theirs(name) or next(filter(None, others), None) or _outside(name)
        if found is None and name in ROOMS:
            raise ModuleNotFoundError(f"No module named '{name}'; did you mean {PACKAGE}.{name}?", name=name)
        return found


FINDER = _UsersOwn()
