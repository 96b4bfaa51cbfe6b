"""Decides what becomes of Hydra's own settings, on the command line and in a user's files.

Hydra only composes here and starts no job, so it would ignore nearly all of them.
"""

import re
from pathlib import Path
from typing import Any

from distsgd.errors import ConfigError, as_typed, require
from distsgd.runner.config import has, select
from distsgd.runner.data.files import note
from distsgd.runner.identity import flat
from distsgd.runner.schema import Node

ENV_SET = "hydra.job.env_set"
VARIABLES = "launcher.variables"
UNUSED = {
    r"hydra\.(run|sweep)\.(sub)?dir|hydra\.output_subdir": "write results_dir=DIR; each run gets a folder there",
    r"hydra\.job\.chdir": "runs always start in the current directory",
    r"hydra/launcher": "write launcher=slurm, local or simulated",
    r"hydra\.launcher\..*": "for SLURM, set launcher.partition, launcher.time, ...",
    r"hydra/sweeper|hydra\.sweeper\..*": "type a sweep as -m key=1,2 seed=range(5)",
}
"""Hydra's keys that have no effect here, and what to use instead."""
NEUTRAL = (".", "null", "false")  # these values ask for what happens anyway
COSMETIC = re.compile(r"hydra[./](\w+_logging|verbose|(hydra_)?help|job\.name|job\.config)\b")


def instead_of(key: str) -> str | None:
    return next((instead for pattern, instead in UNUSED.items() if re.fullmatch(pattern, key)), None)


def as_ours(key: str) -> str:
    """Return the key that a typed one stands for, and say if it is one of Hydra's without an effect."""
    bare = key.lstrip("+")
    if bare.startswith((ENV_SET, VARIABLES, "launcher.additional_parameters.")):  # they take any name
        return f"++{bare.replace(ENV_SET, VARIABLES)}"
    if re.match(r"hydra[./](?!searchpath|job\.env_copy)", bare) and not instead_of(bare):
        note(f"{bare}: has no effect, because Hydra only composes the settings")
    return key


def translated(content: Node, package: str, path: Path) -> Node:
    """Return a file's content with its variables under our key, or refuse it. `package` is where Hydra puts it."""
    if has(content, "hydra.sweeper") or has(content, "hydra.mode"):
        raise ConfigError(path, ..., "`hydra:` cannot define a sweep", f"type -m experiment={path.stem} seed=0,1,2")
    defaults = content.get("defaults")
    for entry in defaults if isinstance(defaults, list) else ():
        for group, option in entry.items() if isinstance(entry, dict) else ():
            if found := re.search(r"\bhydra/[\w/]+", str(group)):
                _check(found[0], None if option in ("basic", "default") else option, path)
    if not isinstance(content.get("hydra"), dict):
        return content
    for key, value in flat(content["hydra"], "hydra."):
        if not key.startswith((f"{ENV_SET}.", "hydra.job.env_copy")):  # workers inherit all variables anyway
            _check(key, value, path)
    rest = {key: value for key, value in content.items() if key != "hydra"}
    if not (variables := select(content, ENV_SET)):
        return rest
    if package == "launcher":
        return dict(_with_variables(rest, variables))
    require(package == "_global_", ENV_SET, ..., f"has no effect in {path}", "move it to a preset or a launcher's file")
    return rest | {"launcher": _with_variables(rest.get("launcher") or {}, variables)}


def _with_variables(launcher: Any, variables: Node) -> Any:
    if not isinstance(launcher, dict) or not isinstance(own := launcher.get("variables") or {}, dict):
        return launcher  # it is refused after composing
    return launcher | {"variables": variables | own}


def _check(key: str, value: Any, path: Path) -> None:
    if as_typed(value) in NEUTRAL:
        return
    require(key != ENV_SET, key, value, "must be names and values", f"write lines such as NCCL_DEBUG: INFO in {path}")
    if not (cosmetic := COSMETIC.match(key)):
        remedy = instead_of(key) or f"remove it; only {ENV_SET} is used"
        raise ConfigError(key, value, f"has no effect in {path}", remedy)
    note(f"{cosmetic[0]}: has no effect in {path}, because Hydra only composes the settings")
