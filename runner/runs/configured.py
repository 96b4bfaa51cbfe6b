"""What a run's config.yaml says: of one that has not finished there is nothing else."""

from __future__ import annotations

import contextlib
import json
import re
from functools import lru_cache
from pathlib import Path
from typing import Any

import yaml

from distsgd.runner.identity import NAMED, chosen, provenance, settings, variant
from distsgd.runner.schema import Config, mapping
from distsgd.runner.text import read_text

_ENTRY = re.compile(rb"^\w+:.*\n(?:[ -].*\n|\n)*", re.MULTILINE)
"""A top-level key with its value, as the runner writes it. Entries are parsed one by one, because runs share most."""


@lru_cache(maxsize=1000)
def parsed(text: bytes) -> Any:
    """YAML. Most entries of a sweep's configurations are the same.

    Raises:
        ValueError: it is nested without end, or deeper than Python can go.
        yaml.YAMLError: it is none.
    """
    try:
        found = yaml.load(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))  # 10 times as fast
        if b"&" in text:  # an anchor, maybe of what it is in itself
            json.dumps(found, default=str, skipkeys=True)
    except RecursionError as error:
        raise ValueError("nested too deep") from error
    return found


def _content(path: Path) -> bytes:
    """The file in UTF-8 with an end to each line, whatever an editor has made of it.

    Raises:
        ValueError: it cannot be read.
    """
    try:
        content = path.read_bytes()
        if content[:1].isalpha() and content.isascii() and b"\r" not in content and content[-1:] == b"\n":
            return content  # as the runner writes it
        return f"{read_text(path)}\n".encode()
    except OSError as error:
        raise ValueError(error.strerror) from error


def whole(path: Path) -> Config:
    """
    Raises:
        ValueError: it cannot be read.
    """
    try:
        found = parsed(_content(path))
    except yaml.YAMLError as error:
        raise ValueError(str(error)) from error
    if not isinstance(found, dict):
        raise ValueError("not a mapping")
    return Config(found)


def part(path: Path, key: str) -> dict[str, Any]:
    """As much of the file as holds a dotted key: thousands of runs say the same of most groups; errors as `whole`."""
    group = re.escape(key.partition(".")[0].encode())
    try:
        entry = re.search(rb"^%b:.*\n(?:[ -].*\n)*" % group, _content(path), re.MULTILINE)
        found = parsed(entry[0]) if entry else None
    except (ValueError, yaml.YAMLError):
        found = None
    return found if isinstance(found, dict) else mapping(whole(path))


def _labels(config: Config) -> dict[str, str]:
    """What tells the run from others, as its summary will have it; less if the file is incomplete."""
    found: dict[str, str] = {}
    with contextlib.suppress(LookupError, TypeError, AttributeError, ValueError):
        found |= provenance(config)
        found["variant"] = variant(config)
        found["settings"] = settings(config)
    return found


def as_summarised(path: Path) -> dict[str, Any]:
    """What the configuration of an unfinished run says under a summary's keys; nothing where it cannot be read.

    The options chosen for `algorithm`, `dataset` and the like stand under `choices`.
    """
    try:
        text = _content(path)
        entries = _ENTRY.findall(text)
        try:
            config = {key: value for entry in entries for key, value in parsed(entry).items()} or parsed(text)
        except (yaml.YAMLError, AttributeError):  # not as the runner writes it
            config = parsed(text)
    except (yaml.YAMLError, ValueError):
        return {}
    if not isinstance(config, dict):
        return {}
    algorithm, choices, launcher, problem, cost = (
        value if isinstance(value := config.get(key), dict) else {}
        for key in ("algorithm", "choices", "launcher", "problem", "cost")
    )
    named = {group: chosen(Config(config | {"choices": choices}), group) for group in NAMED if group in choices}
    config = config | choices | named | _labels(Config(config)) | {"launcher": launcher.get("kind")}
    if problem.get("kind") == "none":
        config |= {"dataset": None, "model": None}
    if launcher.get("kind") in ("simulated", "emulated"):
        clock = "virtual" if launcher["kind"] == "simulated" else "wall"
        config |= {"clock": clock, "time_as_for": cost.get("of")}
    else:
        config |= dict.fromkeys(("cluster", "cost", "failures")) | {"clock": "wall" if launcher else None}
    nodes, gpus = config.get("nodes"), config.get("gpus_per_node")
    if isinstance(nodes, int) and isinstance(gpus, int) and algorithm:
        config["workers"] = nodes if algorithm.get("worker", "node") == "node" else nodes * gpus
    return config
