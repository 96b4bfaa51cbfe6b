"""Translate the errors of Hydra and OmegaConf into `ConfigError`s that say what to type."""

import contextlib
import re
from collections.abc import Iterator, Sequence
from dataclasses import fields
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from hydra.errors import HydraException, MissingConfigException, OverrideParseException
from omegaconf import DictConfig, OmegaConf, errors

from distsgd.core.conf import letters
from distsgd.core.conf.build import misplaced, nearest
from distsgd.runner.errors import ConfigError
from distsgd.runner.request.request import Setting
from distsgd.runner.request.typed import TOP, built_in_options, refusal
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.settings.identity import VIRTUAL_GROUPS
from distsgd.runner.settings.schema import EvaluationSchema, RecordingSchema, Schema

NO_KEY = "there is no such key"
NOT_A_PRESET = (
    "the file sets nothing. A preset must begin with the line `# @package _global_`, followed by settings. "
    "A study must be in the project's conf/experiment/<paper>, next to a preset for its scale"
)
TYPES = {  # OmegaConf's words -> ours
    "converted to Integer": "must be a whole number",
    "converted to Float": "must be a number",
    "not Optional": "cannot be null",
    "valid bool": "must be true or false",
    "incompatible with type hint": "must be a whole number",  # counts are the schema's only unions
}


def check_keys(composed: DictConfig) -> None:
    """Refuse what Hydra lets through: a group that is not a mapping, and unknown keys added with +key=value."""
    for group, kind in TOP.items():
        if kind is Any and not isinstance(node := composed.get(group), DictConfig):
            remedy = f"to choose an option in a preset, write `defaults: [override /{group}: {node}]`"
            raise ConfigError(group, ..., f"holds {node}, but must have a key and its value on each line", remedy)
    for prefix, node, schema in (
        ("", composed, Schema),
        ("evaluation.", composed.evaluation, EvaluationSchema),
        ("recording.", composed.recording, RecordingSchema),
    ):
        known = {field.name for field in fields(schema)}
        for key in sorted(map(str, set(node) - known)):
            raise ConfigError(prefix + key, ..., NO_KEY, nearest(key, known))


@contextlib.contextmanager
def explained(words: list[str], folders: Sequence[Path]) -> Iterator[None]:
    """Translate the errors raised while a line is composed. `folders` hold the user's options."""
    for word in words:
        if word.startswith("~"):  # a run without a key would look older than the key: see runner.settings.identity
            raise refusal(word, "a key cannot be removed", "set it to the value that you want")
    try:
        yield
    except ConfigError:
        raise
    except (HydraException, errors.OmegaConfBaseException, ValueError, OSError) as error:
        raise _by_cause(error, words, folders) or _by_text(_first_line(error), words) from error


def _by_cause(error: BaseException | None, words: list[str], folders: Sequence[Path]) -> ConfigError | None:
    match error:
        case None:
            return None
        case OverrideParseException():
            return _unreadable(str(error.override))
        case MissingConfigException() if "/" in str(error.missing_cfg_file):
            return _missing_option(error, folders)
        case errors.InterpolationResolutionError() if "HydraConfig was not set" in str(error):
            word = next((word for word in words if "${hydra:" in word), "${hydra:...}")
            return refusal(word, "Hydra's own settings are not available", "use ${now:%Y-%m-%d} or ${oc.env:PWD}")
        case errors.InterpolationResolutionError():
            return ConfigError(error.full_key, ..., _first_line(error), "name an existing key, or write a value")
        case errors.GrammarParseError():
            return ConfigError("--config-dir", ..., _first_line(error.__cause__ or error), "each ${ must end with }")
        case errors.ValidationError() if "RecordingSchema" in _first_line(error):
            return refusal(_typed("recording", words), "is a group of settings", "write recording.tracker=...")
        case errors.ValidationError():
            text = _first_line(error)
            problem = next((ours for theirs, ours in TYPES.items() if theirs in text), text)
            is_range = re.search(r"'\d+(-|:|\.\.)\d+'", text)
            remedy = "for several values, write -m key=0,1,2 or key=range(0,3)" if is_range else ""
            return refusal(_typed(str(error.full_key), words), problem, remedy)
        case errors.ConfigKeyError() | errors.ConfigAttributeError():
            return _unknown_key(error, words)
    return _by_cause(error.__cause__ or error.__context__, words, folders)


def _by_text(text: str, words: list[str]) -> ConfigError:
    """Translate the errors that Hydra distinguishes only by their text."""
    flag = re.search(r"(--config-path|-cp|--config-name|-cn)[= ](\S*)", " ".join(words))
    if flag and "primary config" in text.lower():
        remedy = "put your settings in a preset, DIR/experiment/mine.yaml, and type experiment=mine --config-dir DIR"
        return ConfigError(flag[1], flag[2], "is not a complete configuration", remedy)
    if sweep := re.match("(?:Ambiguous value for argument|Sweep parameters) '(.*)'", text):
        one = """'key="a,b"'""" if Setting.of(sweep[1]).is_under("launcher.variables") else "key=[a,b]"
        return refusal(sweep[1], "several values are a sweep, which needs -m", f"add -m, or write {one}")
    if text.startswith("Config group override"):
        word = next((word for word in words if (conf_dir() / Setting.of(word).key).is_dir()), "a group")
        return refusal(word, "must be the name of an option", "--help lists them")
    if "@experiment." in text:  # without the @package line, Hydra looks for a preset's defaults below experiment
        return refusal(_typed("experiment", words), NOT_A_PRESET)
    return ConfigError(text)


def _unreadable(word: str) -> ConfigError:
    if word.endswith("=choice()"):
        return refusal(word, "has no values, so there is nothing to run", "write choice(a,b)")
    if meant := [f"{group}={word}" for group in sorted(TOP) if (conf_dir() / group / f"{word}.yaml").is_file()]:
        return refusal(word, "needs a key", f"write {' or '.join(meant)}")
    forms = "write key=value, a list as key=[1,2], a sweep as -m key=1,2"
    return refusal(word, "cannot be read", f"{forms}, and special characters in two pairs of quotes: key=\"'~/a b'\"")


def _missing_option(error: MissingConfigException, folders: Sequence[Path]) -> ConfigError:
    missing = str(error.missing_cfg_file)
    group, _, option = missing.rpartition("/") if missing.startswith("hydra/") else missing.partition("/")
    if str(error).startswith("In 'launcher/auto'"):
        return ConfigError("DISTSGD_LAUNCHER", option, "there is no such launcher", "--help lists them")
    if not error.options:
        return ConfigError(_first_line(error))
    if (group, option) == ("algorithm", "auto"):
        remedy = "`experiments plan` follows the same rules, and prints the settings for a run"
        return ConfigError(group, option, "only DistributedOptimizer chooses a method by itself", remedy)
    similar = f"{nearest(option, error.options)} (--config-dir DIR adds your own)"
    return ConfigError(group, option, f"there is no such {group}", _file_hint(group, Path(option), folders) or similar)


def _file_hint(group: str, path: Path, folders: Sequence[Path]) -> str | None:
    """Return what to type if the name of an option seems to mean code, data or a misplaced YAML file."""
    if path.suffix == ".py":
        return f"name the class or function in the file: {group}={path.stem}:NAME"
    if group == "dataset" and path.exists() and path.suffix not in (".yaml", ".yml"):
        what, option = ("a folder of images", "imagenet") if path.is_dir() else ("a text", "text")
        return f"for {what}, write dataset={option} dataset.root={path}"
    if re.fullmatch(r"\w+(\.\w+)+", str(path)):
        return f"for your own code, write {group}={path.stem}:{path.suffix[1:]}"
    if path.parent.name == group or (path.parent.name and group != "experiment"):  # presets may be in subfolders
        place, name = path.parents[1] if path.parent.name == group else "DIR", path.name.removesuffix(".yaml")
        return f"for {place}/{group}/{name}.yaml, write {group}={name} --config-dir {place}"
    for folder in folders:
        for file in (*folder.glob("*"), *folder.glob(f"{group}/*")):
            if file.is_file() and file.name.partition(".")[0] == str(path):
                if folder.name == group and file.parent == folder:
                    return f"for {file}, write --config-dir {folder.parent}"
                return f"rename {file} to {folder / group / path}.yaml"
    return None


def _unknown_key(error: errors.OmegaConfBaseException, words: list[str]) -> ConfigError:
    key = str(error.full_key or error.key)
    (group, _, below), (path, _, name) = key.partition("."), key.rpartition(".")
    node: Any = OmegaConf.to_container(error.parent_node) if isinstance(error.parent_node, DictConfig) else {}
    known = [str(each) for each in node if each != "hydra"]
    if group == "experiment":
        return refusal(_typed(group, words), NOT_A_PRESET)
    if "." in str(error.key):
        return ConfigError(key, ..., "a key in a YAML file cannot contain dots", _nesting_hint(group, below))
    if not path:
        return ConfigError(key, ..., NO_KEY, _top_level_hint(key, known))
    if not known and group in VIRTUAL_GROUPS:
        return ConfigError(key, ..., "is for a virtual cluster", "add launcher=simulated")
    if (conf_dir() / name).is_dir():
        return ConfigError(key, ..., f"{name} is not part of {group}", f"write {name}=...")
    remedy = (group == "algorithm" and letters.advice(name, node, path)) or misplaced(name, node, path, known)
    if key == "dataset.root":
        remedy = "to train on your own files, choose dataset=text or dataset=imagenet (folders of images)"
    typed = _typed(group, words).partition("=")[2]
    same_keys = {option for _, option, content in built_in_options(group) if {*content} - {"defaults"} == {*known}}
    option = next((each for each in typed.split(",") if each in same_keys), typed)  # the one that failed in a sweep
    return ConfigError(key, ..., f"{NO_KEY} of {group}={option}" if option else NO_KEY, remedy)


def _top_level_hint(key: str, known: list[str]) -> str:
    if get_close_matches(key, ["baseline"], cutoff=0.85):
        return "write --baseline to train on one machine too"
    groups = sorted({group for group, _, content in built_in_options() if key in content})
    if groups and not get_close_matches(key, known, cutoff=0.85):  # epoch is more likely a typo for epochs
        return f"it belongs to {' or '.join(groups)}: {_nesting_hint(groups[-1], key)}"
    return nearest(key, known)


def _nesting_hint(group: str, key: str) -> str:
    return f"write `{group}:` and below it, indented, `{key}:`"


def _typed(key: str, words: list[str]) -> str:
    """Return the key=value that the user typed, or just the key."""
    return next((word for word in words if Setting.of(word).key == key), key)


def _first_line(error: BaseException) -> str:
    return str(error).partition("\n")[0] or type(error).__name__
