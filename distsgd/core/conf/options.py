"""Read one option of a group, such as conf/algorithm/diloco.yaml, as Hydra would."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from distsgd.core.conf import names
from distsgd.core.conf.build import Node, locate
from distsgd.core.conf.yaml_files import read_yaml
from distsgd.errors import ConfigError

RUNNER_KEYS = ("worker", "budget", "lr_per")  # the keys in a method's file that are not arguments of its class
SELECTS_GROUP = re.compile(r"override /(\w+)@")


def conf_dir() -> Path:
    """Return the folder of the built-in YAML files."""
    return (Path(__file__).parents[2] / "conf").resolve()


def options_of(group: str, own_folders: Sequence[Path] = ()) -> list[str]:
    return sorted({path.stem for folder in (*own_folders, conf_dir()) for path in (folder / group).glob("*.yaml")})


def read_option(group: str, option: str, own_folders: Sequence[Path] = ()) -> tuple[Node, dict[str, str]]:
    """Return an option's settings, including inherited ones, and the options that it selects in other groups.

    >>> settings, selected = read_option("algorithm", "choco")
    >>> settings["_target_"], selected
    ('distsgd.algorithms.choco.Choco', {'topology': 'ring', 'compression': 'top_k'})
    """
    paths = (folder / group / f"{option}.yaml" for folder in (*own_folders, conf_dir()))
    path = next(filter(Path.is_file, paths), None)
    if path is None:
        raise ConfigError(group, option, "there is no such option", "`run-experiment --help` lists them")
    content = dict(read_yaml(path)[0] or {})
    if path != (built_in := conf_dir() / group / path.name) and built_in.is_file():
        content = extended(read_yaml(built_in)[0] or {}, content, group, option)
    settings: Node = {}
    selected: dict[str, str] = {}
    for base in content.pop("defaults", []):
        if isinstance(base, dict):
            [(key, choice)] = base.items()
            if (other := SELECTS_GROUP.match(key)) is not None:
                selected[other[1]] = choice
        elif base != "_self_":
            inherited, more = read_option(group, base, own_folders)
            settings, selected = settings | inherited, selected | more
    return settings | content, selected


def extended(built_in: Node, own: Node, group: str, name: str) -> Node:
    """Merge a user's file into the built-in option of the same name, unless its `defaults` name only other options."""
    bases = own.get("defaults", [name])
    if not isinstance(bases, list) or name not in bases:
        return own
    inherited = built_in.get("defaults", [])
    if group == "algorithm" and "_target_" in own and "defaults" not in own:
        inherited = _inherited_by(str(own["_target_"]), name, inherited)
    defaults = [each for base in bases for each in (inherited if base == name else [base])]
    return {**_merge(built_in, own), "defaults": defaults}


def _inherited_by(target: str, name: str, defaults: list[Any]) -> list[Any]:
    """A method that only shares its name with ours gets none of our defaults, except a topology if it needs one."""
    ours = read_option("algorithm", name)[0]["_target_"]
    if not defaults or names.short(target) == names.short(ours):
        return defaults
    own = locate(names.standard(target), "algorithm")
    if not isinstance(own, type) or locate(ours, "algorithm") in own.__mro__:
        return defaults
    return [each for each in defaults if "/topology" in str(each) and getattr(own, "topology", "none") != "none"]


def _merge(built_in: Any, own: Any) -> Any:
    if not (isinstance(built_in, dict) and isinstance(own, dict)):
        return own
    if "_target_" in own and names.short(str(own["_target_"])) != names.short(str(built_in.get("_target_"))):
        return own  # another class has other settings
    return built_in | {key: _merge(built_in.get(key), value) for key, value in own.items()}
