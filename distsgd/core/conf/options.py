"""Read one option of a group, such as conf/algorithm/diloco.yaml, as Hydra would."""

import re
from collections.abc import Sequence
from pathlib import Path

from distsgd.core.conf.build import Node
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
