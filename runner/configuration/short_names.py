"""Short names of nested keys: lr=0.1 for optimizer.lr=0.1, where what is chosen has one such key.

The letters of a method's paper are short names too: H=100 and algorithm.H=100 for algorithm.period=100.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterator, Sequence

from distsgd.runner.config import conf_dir, select
from distsgd.runner.configuration import letters
from distsgd.runner.configuration.compose import compose_all
from distsgd.runner.configuration.typed import TOP, without_folders
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import VIRTUAL_GROUPS
from distsgd.runner.schema import Composed
from distsgd.runner.yaml_files import read_yaml

ELSEWHERE = {
    **dict.fromkeys(("learning_rate", "eta"), "optimizer.lr"),
    **dict.fromkeys(("workers", "num_workers", "n_workers", "world_size", "n"), "nodes"),
    **dict.fromkeys(("num_epochs", "max_epochs"), "epochs"),
    **dict.fromkeys(("output_dir", "out_dir", "save_dir"), "results_dir"),
    **dict.fromkeys(("data_dir", "data"), "dataset.root"),
    **dict.fromkeys(("batch", "bs", "batchsize"), "batch_size"),
    **dict.fromkeys(("wd", "l2"), "optimizer.weight_decay"),
    **dict.fromkeys(("warmup", "warm_up"), "schedule.warmup_epochs"),
    "method": "algorithm",
    "gpus": "gpus_per_node",
}
"""What other programs call our keys."""
LETTERS = {"K", "H", "tau"}
"""What papers call `period`, the steps between two averages."""


def in_full(arguments: list[str], lines_of: Callable[[list[str]], list[list[str]]]) -> list[str]:
    """The same words, with whole names.

    Args:
        arguments: as `runner.configuration.typed.settings` gives them.
        lines_of: the command lines that words stand for, where they ask for studies.

    Raises:
        ConfigError: a name means several keys, or is of an option that is not chosen.
    """
    short = [word for word in arguments if _is_short(word)]
    if not short and not any(map(_is_letter, arguments)):  # as most often: nothing is composed
        return arguments
    rest = [word for word in arguments if word not in short]
    for word in short:
        if instead := ELSEWHERE.get(word.partition("=")[0].lstrip("+")):
            raise ConfigError(f"{word}: there is no such key; write {instead}={word.partition('=')[2]}")
    try:
        configs = _chosen(lines_of(rest))
    except ConfigError:
        return rest  # where what is chosen does not exist, that is to be told, and these words mean nothing yet
    keys = {key for config in configs for key in _nested(config)}
    words = [_in_full(word, keys, configs) if word in short else word for word in arguments]
    return [(_spelt_out(word, configs) or word) if _is_letter(word) else word for word in words]


def _is_letter(word: str) -> bool:
    """Whether a word is like algorithm.H=100. Settings of a typed `_target_` begin with ++, so they never are."""
    key, typed, _ = word.partition("=")
    return bool(typed) and key.startswith("algorithm.") and key.rpartition(".")[2] in letters.ALL


def _spelt_out(word: str, configs: Sequence[Composed]) -> str | None:
    """algorithm.period=100 for algorithm.H=100; None unless the letter means the same key in all chosen methods."""
    key, _, value = word.partition("=")
    path, _, letter = key.rpartition(".")
    methods = [select(config, path) for config in configs]
    meant = {letters.key_for(letter, method, path) if isinstance(method, dict) else None for method in methods}
    return f"{meant.pop()}={value}" if len(meant) == 1 and None not in meant else None


def _is_short(word: str) -> bool:
    key, typed, _ = word.partition("=")
    group = key.lstrip("+").partition(".")[0]
    return bool(typed) and key[:1] not in "-~" and group not in (*TOP, "hydra") and not {"/", "@"} & set(key)


def _chosen(lines: Sequence[list[str]]) -> list[Composed]:
    """The configurations of the options that these lines choose, without their other settings."""
    choosing = []
    for line in lines:
        words, folders = without_folders(line)
        chosen = [word for word in words if "=" in word and (conf_dir() / word.partition("=")[0]).is_dir()]
        line = ["-m", *chosen, *(f"--config-dir={folder}" for folder in folders)]
        if line not in choosing:
            choosing.append(line)
    return [config for cells in compose_all(choosing) for config, _ in cells]


def _nested(config: Composed) -> Iterator[str]:
    left_out = {"choices", "typed"} | (set() if config.launcher.has_cluster else {*VIRTUAL_GROUPS})
    rest = [(str(key), value) for key, value in config.items() if key not in left_out]
    while rest:
        name, value = rest.pop()
        yield name
        if isinstance(value, dict):
            rest += [(f"{name}.{key}", inner) for key, inner in value.items()]


def _in_full(word: str, keys: set[str], configs: Sequence[Composed]) -> str:
    key, _, value = word.partition("=")
    name = key.lstrip("+")
    meant = sorted(each for each in keys if each.endswith(f".{name}"))
    if not meant and name in LETTERS:
        meant = sorted((each for each in keys if each.endswith(".period")), key=len)[:1]
    if meant and f"{name}s" in TOP:
        raise ConfigError(f"{word}: could be {name}s or {' or '.join(meant)}; write one of them")
    if len(meant) == 1:
        return f"{meant[0]}={value}"
    if meant:
        raise ConfigError(f"{word}: could be {', '.join(meant)}; write one of them")
    if spelt_out := _spelt_out(f"algorithm.{name}={value}", configs):
        return spelt_out
    for config in configs:
        if advice := letters.advice(name, config.algorithm, "algorithm"):
            raise ConfigError(f"{word}: there is no such key of algorithm={config.choices['algorithm']}; {advice}")
    having = [
        (path.parent.name, path.stem)
        for path in sorted(conf_dir().glob("*/*.yaml"))
        if path.parent.name != "experiment" and name in (read_yaml(path)[0] or {})
    ]
    if having and f"{name}s" not in TOP:  # or else that is meant, and will be named
        group = having[0][0]
        options = ", ".join(option for its, option in having if its == group)
        raise ConfigError(f"{word}: is {group}.{name}, which the {group} chosen here has not; {group}={options} has it")
    alike = difflib.get_close_matches(name, [each.rpartition(".")[2] for each in keys], n=1, cutoff=0.7)
    if alike and alike[0] not in TOP and not difflib.get_close_matches(name, TOP, cutoff=0.7):
        full = sorted(each for each in keys if each.endswith(f".{alike[0]}"))
        raise ConfigError(f"{name}: there is no such key; did you mean {' or '.join(full)}?")
    return word  # unknown, as will be said
