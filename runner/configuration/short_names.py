"""Expand short names of keys: lr=0.1 means optimizer.lr=0.1 if only one chosen option has such a key.

The letters of a method's paper are short names too: H=100 and algorithm.H=100 mean algorithm.period=100.
"""

from collections.abc import Callable, Sequence
from difflib import get_close_matches

from distsgd.core.conf import letters
from distsgd.core.conf.build import dotted
from distsgd.runner.config import conf_dir, select
from distsgd.runner.configuration.compose import compose_all
from distsgd.runner.configuration.typed import TOP, built_in_options, key_of, refusal, without_folders
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import VIRTUAL_GROUPS
from distsgd.runner.schema import Composed

FOREIGN_NAMES = {  # our key -> what other programs call it
    "optimizer.lr": ["learning_rate", "eta"],
    "nodes": ["workers", "num_workers", "n_workers", "world_size", "n"],
    "epochs": ["num_epochs", "max_epochs"],
    "results_dir": ["output_dir", "out_dir", "save_dir"],
    "dataset.root": ["data_dir", "data"],
    "batch_size": ["batch", "bs", "batchsize"],
    "optimizer.weight_decay": ["wd", "l2"],
    "schedule.warmup_epochs": ["warmup", "warm_up"],
    "algorithm": ["method"],
    "gpus_per_node": ["gpus"],
}


def in_full(arguments: list[str], lines_of: Callable[[list[str]], list[list[str]]]) -> list[str]:
    """Return the words with full keys. `lines_of` expands a command line that asks for studies."""
    short = [word for word in arguments if _is_short(word)]
    if not short and not any(map(_is_letter, arguments)):  # the usual case needs no composing
        return arguments
    for word in short:
        for key, foreign in FOREIGN_NAMES.items():
            if key_of(word) in foreign:
                raise refusal(word, "there is no such key", f"write {key}={word.partition('=')[2]}")
    rest = [word for word in arguments if word not in short]
    try:
        configs = _chosen_options(lines_of(rest))
    except ConfigError:
        return rest  # composing will report the unknown option

    def expand(word: str) -> str:
        if word not in short and not _is_letter(word):
            return word
        key = _full_key(word, configs) if word in short else _key_of_letter(key_of(word), configs)
        return f"{key}={word.partition('=')[2]}" if key else word

    return [expand(word) for word in arguments]


def _is_short(word: str) -> bool:
    key = key_of(word)
    return "=" in word and key[:1] not in "-~" and key.split(".")[0] not in (*TOP, "hydra") and not {"/", "@"} & {*key}


def _is_letter(word: str) -> bool:
    """Return whether a word is like algorithm.H=100. The settings of a user's class begin with ++, so they are not."""
    return "=" in word and word.startswith("algorithm.") and key_of(word).rpartition(".")[2] in letters.ALL


def _key_of_letter(key: str, configs: Sequence[Composed]) -> str | None:
    """Return algorithm.period for algorithm.H, if the letter means the same key in all chosen methods."""
    path, _, letter = key.rpartition(".")
    methods = [select(config, path) for config in configs]
    meant = {letters.key_for(letter, method, path) if isinstance(method, dict) else None for method in methods}
    return meant.pop() if len(meant) == 1 else None


def _chosen_options(lines: Sequence[list[str]]) -> list[Composed]:
    """Compose the options that the lines choose, without their other settings."""
    unique = {}
    for words, folders in map(without_folders, lines):
        options = [word for word in words if "=" in word and (conf_dir() / key_of(word)).is_dir()]
        unique[*options] = ["-m", *options, *(f"--config-dir={folder}" for folder in folders)]
    return [config for cells in compose_all([*unique.values()]) for config, _ in cells]


def _keys(config: Composed) -> set[str]:
    unused = ("choices", "typed", *(() if config.launcher.has_cluster else VIRTUAL_GROUPS))
    return {key for key in dotted(config) if key.partition(".")[0] not in unused}


def _full_key(word: str, configs: Sequence[Composed]) -> str | None:
    """Return the key that a short name means, or refuse it with a hint. Return None to let Hydra refuse it."""
    name, keys = key_of(word), sorted({key for config in configs for key in _keys(config)})
    meant = [key for key in keys if key.endswith(f".{name}")]
    if not meant and name in ("K", "H", "tau"):  # the usual letters for the steps between two averages
        meant = sorted((key for key in keys if key.endswith(".period")), key=len)[:1]
    if f"{name}s" in TOP:  # epoch is probably a typo for epochs
        if not meant:
            return None
        meant.insert(0, f"{name}s")
    if len(meant) > 1:
        raise refusal(word, f"could be {' or '.join(meant)}", "write one of them")
    if full := meant[0] if meant else _key_of_letter(f"algorithm.{name}", configs):
        return full
    for config in configs:
        if advice := letters.advice(name, config.algorithm, "algorithm"):
            raise refusal(word, f"there is no such key of algorithm={config.choices['algorithm']}", advice)
    if group := next((group for group, _, content in built_in_options() if name in content), None):
        options = ", ".join(option for _, option, content in built_in_options(group) if name in content)
        raise refusal(word, f"the chosen {group} has no {group}.{name}", f"it is a key of {group}={options}")
    close = get_close_matches(name, [key.rpartition(".")[2] for key in keys], n=1, cutoff=0.7)
    if close and not get_close_matches(name, TOP, cutoff=0.7):
        similar = " or ".join(key for key in keys if key.endswith(f".{close[0]}"))
        raise ConfigError(name, ..., "there is no such key", f"did you mean {similar}?")
    return None
