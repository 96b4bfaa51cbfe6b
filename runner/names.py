"""The names of this project's code, which has moved: `algorithms.sgp.SGP` is `distsgd.algorithms.sgp.SGP`.

In the first release `algorithms`, `models` and `runner` were packages of their own. Configurations, checkpoints, queued
jobs and users' files of that time name them, and go on working. A module of the user's with such a name comes first.
"""

from __future__ import annotations

import importlib
import importlib.util
import pkgutil
import sys
from collections.abc import Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

PACKAGE = "distsgd"
ROOMS = ("algorithms", "models", "runner")


def short(target: str) -> str:
    """The name as in the first release; identities are made of these."""
    bare = target.removeprefix(f"{PACKAGE}.")
    return bare if bare.partition(".")[0] in ROOMS else target


def full(target: str) -> str:
    """The name to import: one of the first release is this project's, unless a module of the user's has it."""
    room, *inside = target.split(".")
    if room not in ROOMS:
        return target
    modules = [".".join([room, *inside[:end]]) for end in range(1, len(inside))]
    is_theirs = any(map(_theirs, modules)) or (len(inside) < 2 and _theirs(room) is not None and _has(target))
    return target if is_theirs else f"{PACKAGE}.{target}"


def _has(target: str) -> bool:
    """Whether it is in a package of the user's, which may bear the name of ours alone."""
    install()
    try:
        pkgutil.resolve_name(target)
    except AttributeError:
        return False
    except Exception:  # whoever needs it tells what is wrong
        return True
    return True


def install() -> None:
    """Let the names of the first release be imported in this process."""
    if sys.meta_path[0] is not FINDER:  # in a job it is the last at first: see runner.launchers.queued_before
        sys.meta_path[:] = [FINDER, *(each for each in sys.meta_path if each is not FINDER)]


def _theirs(name: str) -> ModuleSpec | None:
    """A module of that name that is the user's: no mere folder, nor another checkout of this project."""
    found = _outside(name)
    return found if found is not None and found.loader is not None else None


def _ours(name: str) -> ModuleSpec | None:
    try:
        return importlib.util.find_spec(f"{PACKAGE}.{name}")
    except ModuleNotFoundError:  # what it would lie in
        return None


def _outside(name: str) -> ModuleSpec | None:
    *outer, _ = name.split(".")
    places = [Path(entry) for entry in sys.path if not Path(entry, "runner/ledger.yaml").exists()]
    try:
        return PathFinder.find_spec(name, [str(place.joinpath(*outer)) for place in places])
    except KeyError:  # a folder without __init__.py, whose parent has not been imported
        return None


class _Moved(MetaPathFinder, Loader):
    """Finds a module of this project under its first name. There is one of each, whatever it is imported as."""

    def __init__(self) -> None:
        self.specs: dict[str, ModuleSpec | None] = {}

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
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
        self.specs[spec.name] = module.__spec__  # Python is about to put the other one there
        return module

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        module.__spec__ = self.specs.pop(module.__spec__.name)


FINDER = _Moved()
