"""All methods as configurations of one and the same run.

To compose each as a command line would take longer than to ask the clock about it. So one is composed, and gets the
settings of the others, with those that they bring along. Only methods with settings of their own are composed.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from distsgd.runner import identity
from distsgd.runner.build import nearest
from distsgd.runner.config import conf_dir
from distsgd.runner.configuration.compose import compose
from distsgd.runner.configuration.resolve import resolve
from distsgd.runner.configuration.typed import own_folders
from distsgd.runner.errors import ConfigError
from distsgd.runner.schema import Composed, Config
from distsgd.runner.yaml_files import read_yaml

TIMES_ALONE = ("launcher=simulated", "problem=none", "batch_size=1", "steps=120000", "dry_run=true")
BROUGHT_ALONG = re.compile(r"override /(\w+)@")


def on_cluster(
    typed: Sequence[str],
    chosen: Sequence[str] | None = None,
    left_out: Callable[[str, Config, ConfigError], None] = lambda name, config, why: None,
    longest: int | None = None,
) -> Iterator[tuple[str, Config]]:
    """Each method, or the chosen ones, by name, on the cluster of what is typed for `run-experiment`.

    Args:
        typed: with `algorithm._target_=...` it names a method beside those, the first one; any other `algorithm.KEY=`
            is for the chosen methods that have it.
        left_out: called with each method that what is typed does not suit.
        longest: steps between two meetings that methods are asked about, which a setting of theirs may have to fit.

    Raises:
        ConfigError: what is typed cannot run, or no method can.
    """
    own = [word for word in typed if _key(word).startswith("algorithm.")]
    words = [*TIMES_ALONE, *(word for word in typed if word not in own)]
    nodes = next((word.partition("=")[2] for word in reversed(words) if word.startswith("nodes=")), "4")
    words.append(f"problem.train_samples={1000 * 8 * int(nodes)}")
    [(base, _)] = compose(words)
    folders = [*own_folders([*typed]), conf_dir()]
    known = sorted({path.stem for folder in folders for path in (folder / "algorithm").glob("*.yaml")})
    for name in chosen or ():
        if name not in known:
            raise ConfigError(f"--methods {name}: there is no such method; {nearest(name, known)}")
    if any(_key(word) == "algorithm._target_" for word in own):
        [(config, _)] = compose([*words, *own])
        yield identity.chosen(config, "algorithm"), resolve(config)
        own = []
    options = {_key(word) for word in typed}
    settings = _by_method(own, {name: _read("algorithm", name, folders)[0] for name in chosen or ()})
    found, problem = 0, None
    for name in chosen or known:
        if its := settings.get(name):
            [(config, _)] = compose([*words, f"algorithm={name}", *its])
            name += f" ({', '.join(word.removeprefix('algorithm.') for word in its)})"
            if longest is not None and "algorithm.period" not in map(_key, its):
                config = _fitting(config, longest)
        else:
            config = copy.deepcopy(base)
            _choose(config, "algorithm", name, folders, options)
        try:
            resolved = resolve(config)
        except ConfigError as error:
            problem = problem or error
            left_out(name, Config(config), error)
            continue
        found += 1
        yield name, resolved
    if problem is not None and not found:
        raise problem


def _fitting(config: Composed, longest: int) -> Composed:
    """With that period, where its own does not suit the other settings."""
    try:
        resolve(copy.deepcopy(config))
    except ConfigError:
        if "period" in config.algorithm:
            config["algorithm"]["period"] = longest
    return config


def _by_method(typed: Sequence[str], methods: Mapping[str, Mapping[str, Any]]) -> dict[str, list[str]]:
    """Of what is typed, what each method has among its settings.

    Raises:
        ConfigError: none has it.
    """
    for word in typed:
        name = _key(word).split(".")[1]
        if not any(name in settings for settings in methods.values()):
            known = {key for settings in methods.values() for key in settings} - {"_target_"}
            raise ConfigError(f"{word}: {' or '.join(methods)} has no such setting; {nearest(name, known)}")
    return {
        method: [word for word in typed if _key(word).split(".")[1] in settings] for method, settings in methods.items()
    }


def _key(word: str) -> str:
    return word.partition("=")[0].lstrip("+")


def _choose(config: Composed, group: str, option: str, folders: Sequence[Path], typed: Collection[str]) -> None:
    """Put an option in its place, and those that it brings along where none is typed; but none where it takes none."""
    settings, brought = _read(group, option, folders)
    config[group] = settings
    config["choices"][group] = option
    for other, its in brought.items():
        if other not in typed or its == "none":
            _choose(config, other, its, folders, typed)


def _read(group: str, option: str, folders: Sequence[Path]) -> tuple[dict[str, Any], dict[str, str]]:
    """The settings of an option, on top of those of its bases; and the options of other groups that it brings along."""
    path = next((found for folder in folders if (found := folder / group / f"{option}.yaml").is_file()), None)
    if path is None:
        raise ConfigError(f"{group}={option}: there is no such option; `run-experiment --help` lists them")
    content = dict(read_yaml(path)[0] or {})
    settings: dict[str, Any] = {}
    brought: dict[str, str] = {}
    for base in content.pop("defaults", []):
        if isinstance(base, dict):
            [(key, its)] = base.items()
            if (other := BROUGHT_ALONG.match(key)) is not None:
                brought[other[1]] = its
        elif base != "_self_":
            below, more = _read(group, base, folders)
            settings, brought = settings | below, brought | more
    return settings | content, brought
