"""Hydra's and OmegaConf's errors in words for users: the key, the value, what is allowed."""

from __future__ import annotations

import difflib
import glob
import re
from collections.abc import Sequence
from dataclasses import fields
from pathlib import Path
from typing import Any

from hydra.errors import HydraException, MissingConfigException, OverrideParseException
from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import (
    ConfigAttributeError,
    ConfigKeyError,
    GrammarParseError,
    InterpolationResolutionError,
    OmegaConfBaseException,
    ValidationError,
)

from distsgd.runner.build import misplaced, nearest
from distsgd.runner.config import conf_dir
from distsgd.runner.configuration import letters
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import VIRTUAL_GROUPS
from distsgd.runner.schema import EvaluationSchema, Schema
from distsgd.runner.yaml_files import read_yaml

NO_PRESET = (
    "the file sets no keys of a run. A preset must begin with the line `# @package _global_`, and say "
    "more than that; a study must lie in conf/experiment/<paper> of the project, beside a preset of the paper's scale"
)
PRESET = "settings of your own are a preset, DIR/experiment/mine.yaml, typed experiment=mine --config-dir DIR"
CAUSES = (HydraException, OmegaConfBaseException, ValueError, OSError)


def check_keys(composed: DictConfig) -> None:
    """Hydra lets `+key=value` add any key, also to the nodes whose keys are known, and takes any YAML for an option.

    Raises:
        ConfigError: a key that nobody reads, an option that is no mapping.
    """
    for each in fields(Schema):
        node = composed.get(each.name)
        if each.type == "Any" and not isinstance(node, DictConfig):
            chosen = f"where {node} is an option, a preset says `defaults: [override /{each.name}: {node}]`"
            raise ConfigError(f"{each.name}: holds {node}, and must have a key and its value on each line; {chosen}")
    for prefix, node, schema in (("", composed, Schema), ("evaluation.", composed.evaluation, EvaluationSchema)):
        known = {field.name for field in fields(schema)}
        for key in sorted(map(str, set(node) - known)):
            raise ConfigError(f"{prefix}{key}: there is no such key; {nearest(key, known)}")


def explain(error: BaseException, arguments: list[str], folders: Sequence[Path] = ()) -> str:
    """One or two lines for an error that Hydra raised while composing; options of one's own lie in `folders`."""
    chain: list[BaseException] = []
    link: BaseException | None = error
    while link is not None and link not in chain:
        chain.append(link)
        link = link.__cause__ or link.__context__
    for link in chain:
        if isinstance(link, OverrideParseException):
            if str(link.override).endswith("=choice()"):
                return f"{link.override}: has no values, so that there is nothing to run; write choice(a,b)"
            if groups := sorted(
                path.parent.name for path in conf_dir().glob(f"*/{glob.escape(str(link.override))}.yaml")
            ):
                return f"{link.override}: of what? Write {' or '.join(f'{group}={link.override}' for group in groups)}"
            return (
                f"{link.override}: cannot be read; write key=value, lists as key=[1,2], sweeps (-m) as key=1,2, "
                "values with other characters in two pairs of quotes, as key=\"'~/a b'\""
            )
        if isinstance(link, MissingConfigException) and "/" in str(link.missing_cfg_file):
            return _missing_option(link, folders)
        if isinstance(link, InterpolationResolutionError) and "HydraConfig was not set" in str(link):
            typed = next((each for each in arguments if "${hydra:" in each), "${hydra:...}")
            return f"{typed}: Hydra's own settings are not there; ${{nodes}}, ${{now:%Y-%m-%d}} and ${{oc.env:PWD}} are"
        if isinstance(link, InterpolationResolutionError):
            return f"{link.full_key}: {_first_line(link)}; name a key that there is, or write a value"
        if isinstance(link, GrammarParseError):
            return f"--config-dir: {_first_line(link.__cause__ or link)}; what begins with ${{ must end with }}"
    for link in chain:
        if isinstance(link, ValidationError):
            return f"{_typed(str(link.full_key), arguments)}: {_kind_wanted(_first_line(link))}"
        if isinstance(link, ConfigKeyError | ConfigAttributeError):
            return _unknown_key(link, arguments)
    if re.match("Cannot find primary config|Primary config (module|directory)", _first_line(error)):
        return f"{_flag(arguments)}: does not lead to a whole configuration; {PRESET}"
    return _in_our_words(_first_line(error), arguments)


def _in_our_words(message: str, arguments: list[str]) -> str:
    if message.startswith(("Ambiguous value for argument", "Sweep parameters")):
        typed = message.partition("'")[2].removesuffix(" requires --multirun").rstrip("'")
        return f"{typed}: several values are a sweep, which needs -m; a list is written key=[a,b]"
    if entry := re.match(r"Error merging override ([\w.]+)=(\{.*\})$", message):
        return f"{entry[1]}={entry[2]}: must be a list; write '{entry[1]}=[{entry[2]}]'"
    if message.startswith("Config group override"):
        typed = next((a for a in arguments if (conf_dir() / a.lstrip("+").partition("=")[0]).is_dir()), "a group")
        return f"{typed}: must be the name of an option; --help lists them"
    if "@experiment." in message:  # its defaults are of the group that it stands in, for want of its first line
        return f"{_typed('experiment', arguments)}: {NO_PRESET}"
    return message


def _kind_wanted(message: str) -> str:
    """OmegaConf's words on a value of another type, in ours."""
    kinds = {"converted to Integer": "a whole number", "converted to Float": "a number", "valid bool": "true or false"}
    kinds["incompatible with type hint"] = "a whole number"  # counts are the schema's only unions
    told = next((f"must be {kind}" for words, kind in kinds.items() if words in message), message)
    is_range = re.search(r"'\d+(-|:|\.\.)\d+'", message)
    return f"{told}; several are typed -m key=0,1,2 or key=range(0,3)" if is_range else told


def _missing_option(error: MissingConfigException, folders: Sequence[Path]) -> str:
    missing = str(error.missing_cfg_file)
    group, _, option = missing.partition("/")
    if not (conf_dir() / group).is_dir():  # one of Hydra's own, hydra/launcher
        group, _, option = missing.rpartition("/")
    options = [str(known) for known in (error.options or ())]
    if _first_line(error).startswith("In 'launcher/auto'"):
        return f"DISTSGD_LAUNCHER={option}: there is no such launcher; --help lists them"
    if not group or not options:
        return _first_line(error)
    if option.endswith(".py"):
        return f"{group}={option}: name the class or function in it: {group}._target_={Path(option).stem}.NAME"
    if group == "dataset" and Path(option).is_file() and Path(option).suffix not in (".yaml", ".yml"):
        return f"dataset={option}: must be the name of an option; for a text, write dataset=text dataset.root={option}"
    if re.fullmatch(r"\w+(\.\w+)+", option):
        return f"{group}={option}: must be the name of an option; code of your own is {group}._target_={option}"
    none = f"{group}={option}: there is no such {group}"
    if group == "dataset" and Path(option).is_dir():
        return f"{none}; a folder of images is typed dataset=imagenet dataset.root={option}"
    inside, name = Path(option).parent, Path(option).name.removesuffix(".yaml")
    if inside.name == group or (inside.name and group != "experiment"):  # whose presets may lie in folders
        place = inside.parent if inside.name == group else "DIR"
        return (
            f"{group}={option}: an option is its file's name, without folder and ending; write "
            f"{group}={name} --config-dir {place} for {place}/{group}/{name}.yaml"
        )
    for folder in folders:
        for path in (*folder.glob("*"), *(folder / group).glob("*")):
            if path.is_file() and path.name.partition(".")[0] == option:
                above = folder.name == group and path.parent == folder
                remedy = f"write --config-dir {folder.parent}" if above else f"call it {folder / group / option}.yaml"
                return f"{none}, but there is {path}; {remedy}"
    return f"{none}; {nearest(option, options)} (--config-dir DIR adds your own)"


def _unknown_key(error: OmegaConfBaseException, arguments: list[str]) -> str:
    parent = error.parent_node
    known = [str(key) for key in parent if key != "hydra"] if isinstance(parent, DictConfig) else []
    key = str(error.full_key or error.key)
    if key.partition(".")[0] == "experiment":
        return f"{_typed('experiment', arguments)}: {NO_PRESET}"
    group = key.partition(".")[0]
    if "." in str(error.key):  # typed it would be right
        return (
            f"{key}: a file has no keys with dots; write `{group}:` and below it, indented, `{key[len(group) + 1 :]}:`"
        )
    if difflib.get_close_matches(key, ["baseline"], cutoff=0.85):
        return f"{key}: there is no such key; write --baseline to train on one machine too"
    alike = difflib.get_close_matches(key, known, n=1, cutoff=0.85)  # epoch is a slip of the pen for epochs
    if (
        key == group
        and not alike
        and (groups := {path.parent.name for path in conf_dir().glob("*/*.yaml") if _has(path, key)})
    ):
        [*others, last] = sorted(groups)
        above = " or ".join([*others, last])
        return f"{key}: there is no such key; it stands below {above}: write `{last}:` and below it, indented, `{key}:`"
    leaf = key.rpartition(".")[2]
    if not known and group in VIRTUAL_GROUPS:
        return f"{key}: is for a virtual cluster; add launcher=simulated"
    if "." in key and (conf_dir() / leaf).is_dir():
        return f"{key}: {leaf} is a setting beside {group}; write {leaf}=..."
    option = _composed(_typed(group, arguments), parent)
    of = f" of {option}" if group not in (key, option) else ""
    its: Any = OmegaConf.to_container(parent) if "." in key and isinstance(parent, DictConfig) else {}
    path = key.rpartition(".")[0]
    advice = letters.advice(leaf, its, path) if group == "algorithm" else None
    return f"{key}: there is no such key{of}; {advice or misplaced(leaf, its, path, known)}"


def _has(option: Path, key: str) -> bool:
    """Whether a file of the package's options, no preset, has such a key."""
    return option.parent.name != "experiment" and key in (read_yaml(option)[0] or {})


def _flag(arguments: list[str]) -> str:
    """The flag that names another main file or folder than ours, with its value."""
    flags = ("--config-path", "-cp", "--config-name", "-cn")
    at = next(at for at, word in enumerate(arguments) if word.partition("=")[0] in flags)
    return " ".join(arguments[at : at + 1 if "=" in arguments[at] else at + 2])


def _composed(typed: str, node: Any) -> str:
    """Of options that were typed for a sweep, the one whose settings these are."""
    group, _, options = typed.partition("=")
    for option in options.split(",") if "," in options and isinstance(node, DictConfig) else ():
        path = conf_dir() / group / f"{option.strip()}.yaml"
        if path.is_file() and {*(read_yaml(path)[0] or {})} - {"defaults"} == {*node}:
            return f"{group}={option.strip()}"
    return typed


def _typed(key: str, arguments: list[str]) -> str:
    """What was typed for a key, "key=value"; the key where nothing was."""
    return next((each for each in arguments if each.lstrip("+").startswith(f"{key}=")), key)


def _first_line(error: BaseException) -> str:
    return (str(error).splitlines() or [type(error).__name__])[0]
