"""Read the config.yaml of many runs quickly. It is the only description of a run that has not finished."""

import contextlib
import copy
import json
import re
from functools import lru_cache
from pathlib import Path
from typing import Any

import yaml

from distsgd.core.conf.yaml_files import SafeLoader
from distsgd.core.text import read_text
from distsgd.runner.settings.config import time_as_for
from distsgd.runner.settings.identity import NAMED, chosen, provenance, settings, variant
from distsgd.runner.settings.schema import Config

UNREADABLE = (OSError, ValueError, LookupError, TypeError, AttributeError)
"""What reading a damaged run may raise. Its keys may be missing, or of other types."""
_ENTRY = rb"(?m)^%b:.*\n(?:[ -].*\n|\n)*"
"""A top-level key with its value. Entries are parsed and cached one by one, because runs share most of them."""


@lru_cache(maxsize=1000)
def _parse(text: bytes) -> dict[str, Any]:
    try:
        found = yaml.load(text, Loader=SafeLoader)
        if b"&" in text:  # refuse an anchor that contains itself
            json.dumps(found, default=str, skipkeys=True)
    except RecursionError as error:
        raise ValueError("nested too deeply") from error
    except yaml.YAMLError as error:
        raise ValueError(str(error)) from error
    if not isinstance(found, dict):
        raise ValueError("not a mapping")
    return found


def _content(path: Path) -> bytes:
    """Return the file as UTF-8 with a final newline, however an editor saved it."""
    try:
        content = path.read_bytes()
        unedited = content[:1].isalpha() and content.isascii() and b"\r" not in content and content[-1:] == b"\n"
        return content if unedited else f"{read_text(path)}\n".encode()
    except OSError as error:
        raise ValueError(error.strerror) from error


def _entries(path: Path, key_pattern: str) -> dict[str, Any]:
    """Parse only the matching top-level entries. Parse the whole file if that fails."""
    content = _content(path)
    with contextlib.suppress(ValueError):
        if entries := re.findall(_ENTRY % key_pattern.encode(), content):
            return {key: value for entry in entries for key, value in _parse(entry).items()}
    return dict(_parse(content))


def whole(path: Path) -> Config:
    """Return the configuration, or raise ValueError if it cannot be read."""
    content = _content(path)
    has_other_text = re.sub(_ENTRY % rb"\w+", b"", content)  # which may make the file invalid
    return Config(copy.deepcopy(_parse(content) if has_other_text else _entries(path, r"\w+")))  # both are cached


def read_only(path: Path) -> Config:
    """Like `whole`, but faster. Other runs share its parts, so it must not be changed."""
    return Config(_entries(path, r"\w+"))


def part(path: Path, key: str) -> dict[str, Any]:
    """Return the part of the configuration that holds a dotted key, or raise ValueError if it cannot be read."""
    return _entries(path, re.escape(key.partition(".")[0]))


def as_summarised(path: Path) -> dict[str, Any]:
    """Return the settings under the keys that a summary uses. A damaged file gives fewer keys, or none."""
    try:
        return summarised(read_only(path))
    except ValueError:
        return {}


def summarised(config: Config) -> dict[str, Any]:
    """Like `as_summarised`, for a configuration."""
    algorithm, choices, launcher, problem, cost = (
        value if isinstance(value := config.get(key), dict) else {}
        for key in ("algorithm", "choices", "launcher", "problem", "cost")
    )
    values = {**config} | choices | {group: chosen(config, group) for group in NAMED if group in choices}
    with contextlib.suppress(*UNREADABLE):
        values |= provenance(config)
        values["variant"] = variant(config)
        values["settings"] = settings(config)
    values["launcher"] = kind = launcher.get("kind")
    values["clock"] = "virtual" if kind == "simulated" else "wall" if launcher else None
    if kind in ("simulated", "emulated"):
        values["time_as_for"] = time_as_for(Config(cost=cost))
    else:
        values |= dict.fromkeys(("cluster", "cost", "failures"))
    if isinstance(loss := problem.get("loss"), dict):
        values["own_loss"] = loss.get("_target_")
    if problem.get("kind") == "none":
        values |= {"dataset": None, "model": None}
    nodes, gpus = config.get("nodes"), config.get("gpus_per_node")
    if isinstance(nodes, int) and isinstance(gpus, int) and algorithm:
        values["workers"] = config.workers if gpus else nodes
    return values
