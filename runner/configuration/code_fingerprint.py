"""Fingerprint the user's own code: the modules that a configuration names, and their imports. None of it is run."""

import ast
import codecs
import contextlib
import hashlib
import importlib.util
import sys
from collections.abc import Iterator
from functools import lru_cache
from importlib import metadata
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

from distsgd.core.conf import names
from distsgd.core.conf.build import targets
from distsgd.runner.errors import RunFailedError
from distsgd.runner.identity import UNKNOWN, active_groups
from distsgd.runner.schema import Config

OURS = {
    "algorithms": "adpsgd allreduce async_local_sgd blocks bmuf choco compression decoupled_momentum diloco downpour "
    "dpsgd eager_diloco easgd error_reset fragments gossip gossip_pga gradient_tracking grouping_sgd hier_avg "
    "local_sgd lsgd noloco pace qsr quasi_global sasgd sgp slowmo sparseloco sparta stepwise streaming_diloco switch "
    "topologies topology worker hashing round_work split_local_sgd d2 relaysgd step_ahead",
    "models": "cifar layers resnet small transformer",
    "core": "*",
    "runner": "*",
}
"""The built-in modules, which are never fingerprinted. An unlisted new method counts as the user's code."""
LIBRARIES = {"torch", "torchvision", "torchaudio", "torchgen", "functorch", "triton", "numpy", "scipy", "PIL"}
"""These are never the user's code, even when they are imported from the source tree in which they were built."""


def of_code(config: Config) -> str | None:
    """Return the fingerprint of the user's code in a run, or None if it uses none."""
    digests: dict[str, str] = {}
    waiting = [name for target in own_targets(config) for name in _with_parents(target)]
    while waiting:
        name = waiting.pop()
        if name not in digests and (path := _source(name)):
            status = path.stat()
            digests[name], imports = _digest_and_imports(name, path, status.st_mtime_ns, status.st_size)
            waiting += [each for each in map(names.full, imports) if each not in digests and is_own(each)]
    listing = "\n".join(f"{names.short(name)} {digest}" for name, digest in sorted(digests.items()))
    return hashlib.sha256(listing.encode()).hexdigest()[:6] if digests else None


def check(config: Config) -> None:
    """Fail if the code has changed since the run was configured, for example while it waited in a queue."""
    if config.code in (None, UNKNOWN) or of_code(config) == config.code:
        return
    outside = _outside_targets(config)
    missing = [target for target in outside if not any(map(_source, _with_parents(target)))]
    modules = ", ".join(sorted({target.rpartition(".")[0] for target in missing or own_targets(config) or outside}))
    if missing:
        problem = f"your code ({modules}) is neither in {Path.cwd()} nor on PYTHONPATH"
        raise RunFailedError(f"{problem}; put it back, or add its folder to PYTHONPATH")
    problem = f"your code ({modules}, or what it imports) has changed since this run was configured"
    raise RunFailedError(f"{problem}; type the command again to run the current code")


def own_targets(config: Config) -> set[str]:
    """Return the `_target_`s of a run that are in the user's own code."""
    return set(filter(_is_uninstalled, _outside_targets(config)))


def is_own(name: str) -> bool:
    """Return whether a dotted name is in the user's code, which includes files added to this project."""
    return not _is_built_in(name) and _is_uninstalled(name)


def _outside_targets(config: Config) -> set[str]:
    used = targets([config.get(group) for group in active_groups(config)])
    return {target for target in used if not _is_built_in(target.rpartition(".")[0])}


def _is_built_in(name: str) -> bool:
    top, package, module, *_ = *names.full(name).split("."), "", ""
    is_listed = package in OURS and (not module or OURS[package] == "*" or module in OURS[package].split())
    return top == names.PACKAGE and (is_listed or package in ("", "errors"))


def _is_uninstalled(name: str) -> bool:
    """Return whether a dotted name leads to a file outside the standard library and the installed packages."""
    top, *inside = name.split(".")
    if top in sys.stdlib_module_names or top in LIBRARIES:
        return False
    spec = (_find_spec(f"{top}.{inside[0]}") if top in names.ROOMS and inside else None) or _find_spec(top)
    places = (spec.submodule_search_locations or [spec.origin or ""]) if spec else []
    return any(place and not _is_installed(Path(place)) for place in places)


@lru_cache(maxsize=1000)
def _is_installed(path: Path) -> bool:
    """Return whether an installer copied a package here, as `pip install --target` does (but not `-e`)."""
    if {"site-packages", "dist-packages"} & {*path.parts}:
        return True
    records = (each.read_text("RECORD") or "" for each in metadata.distributions(path=[str(path.parent)]))
    copied = (line.partition(",")[0].partition("/")[0] for record in records for line in record.splitlines())
    return path.name != names.PACKAGE and path.name in copied


def _with_parents(name: str) -> Iterator[str]:
    """Yield `a.b.c`, `a.b` and `a`, because importing the first runs all three. Skip this project's packages."""
    while name and name != names.PACKAGE and names.short(name) not in OURS:
        yield name
        name = name.rpartition(".")[0]


def _find_spec(name: str) -> ModuleSpec | None:
    """Locate a module without importing it or its parents."""
    parent, _, last = name.rpartition(".")
    if name.partition(".")[0] in names.ROOMS:
        return names.FINDER.find_spec(name)
    if not parent:
        with contextlib.suppress(ValueError):  # a module that was created at run time
            return importlib.util.find_spec(name)
    elif (outer := _find_spec(parent)) and outer.submodule_search_locations:
        # Given the full name of a folder without __init__.py, Python would look for its parent in sys.modules.
        return PathFinder.find_spec(last, list(outer.submodule_search_locations))
    return None


def _source(name: str) -> Path | None:
    spec = _find_spec(name)
    return Path(spec.origin) if spec and spec.has_location and spec.origin else None


@lru_cache(maxsize=1000)
def _digest_and_imports(name: str, path: Path, changed_ns: int, size: int) -> tuple[str, set[str]]:
    """Return a module's hash, which ignores line endings and byte-order marks, and the names that it may import."""
    text, imports = path.read_bytes(), []
    package = (name if path.name == "__init__.py" else name.rpartition(".")[0]).split(".")
    if path.suffix == ".py":
        text = text.removeprefix(codecs.BOM_UTF8).replace(b"\r\n", b"\n").replace(b"\r", b"\n")
        with contextlib.suppress(SyntaxError, ValueError):  # the run may never import a broken file
            for node in ast.walk(ast.parse(text)):
                if isinstance(node, ast.Import):
                    imports += [alias.name for alias in node.names]
                elif isinstance(node, ast.ImportFrom):
                    above = package[: len(package) - node.level + 1] if node.level else []
                    imports += [".".join([*above, *filter(None, [node.module]), alias.name]) for alias in node.names]
    return hashlib.sha256(text).hexdigest(), {parent for each in imports for parent in _with_parents(each)}
