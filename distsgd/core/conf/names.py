"""Keep short module names working: `algorithms.sgp.SGP` means `distsgd.algorithms.sgp.SGP`.

In the first release, `algorithms`, `models` and `runner` were top-level packages. Configurations, checkpoints, queued
jobs and users' files still use those names. If the user has a module of the same name, theirs wins.
"""

import importlib.util
import pkgutil
import sys
from importlib.abc import Loader, MetaPathFinder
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
    """Import a user's object. Its module may import short names, but the process keeps its own import hooks."""
    was_installed = FINDER in sys.meta_path
    install()
    try:
        return pkgutil.resolve_name(target)
    finally:
        if not was_installed:
            sys.meta_path[:] = [each for each in sys.meta_path if each is not FINDER]


def install() -> None:
    """Make the short names importable in this process. Only the runner's processes keep them so."""
    if sys.meta_path[0] is not FINDER:  # in a job it starts out last: see runner.launchers.queued_before
        sys.meta_path[:] = [FINDER, *(each for each in sys.meta_path if each is not FINDER)]


def _theirs(name: str) -> ModuleSpec | None:
    """Find the user's module of this name. Plain folders and other checkouts of this project do not count."""
    found = _outside(name)
    return found if found is not None and found.loader is not None else None


def _ours(name: str) -> ModuleSpec | None:
    try:
        return importlib.util.find_spec(f"{PACKAGE}.{name}")
    except ModuleNotFoundError:  # the parent package does not exist
        return None


def _outside(name: str) -> ModuleSpec | None:
    *outer, _ = name.split(".")
    places = [Path(entry) for entry in sys.path if not Path(entry, "runner/ledger.yaml").exists()]
    try:
        return PathFinder.find_spec(name, [str(place.joinpath(*outer)) for place in places])
    except KeyError:  # a folder without __init__.py, whose parent has not been imported
        return None


class _Moved(MetaPathFinder, Loader):
    """Imports a module of this project by its short name. Both names give the same module object."""

    def __init__(self) -> None:
        self.specs: dict[str, ModuleSpec | None] = {}

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name.partition(".")[0] not in ROOMS:
            return None
        others = [finder for finder in sys.meta_path if finder not in (self, PathFinder)]
        theirs = _theirs(name) or next(filter(None, (each.find_spec(name, path, target) for each in others)), None)
        if theirs is not None or (ours := _ours(name)) is None:
            return theirs or _outside(name)
        spec = ModuleSpec(name, self, origin=ours.origin)
        spec.submodule_search_locations, spec.has_location = ours.submodule_search_locations, ours.has_location
        return spec

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = importlib.import_module(f"{PACKAGE}.{spec.name}")
        self.specs[spec.name] = module.__spec__  # the import system is about to overwrite it
        return module

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        module.__spec__ = self.specs.pop(module.__spec__.name)


FINDER = _Moved()
