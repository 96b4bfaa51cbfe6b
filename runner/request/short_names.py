"""Expand short names of keys: lr=0.1 means optimizer.lr=0.1 if only one chosen option has such a key.

The letters of a method's paper are short names too: H=100 and algorithm.H=100 mean algorithm.period=100.
If the methods of a sweep have different keys for a name, it stays algorithm.H, and `fitting` translates it for each.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from difflib import get_close_matches

from distsgd.core.conf import letters
from distsgd.core.conf.build import dotted, locate, parameters_of
from distsgd.runner.errors import ConfigError
from distsgd.runner.request.compose import compose_all
from distsgd.runner.request.request import Request, Setting, ShortNames
from distsgd.runner.request.typed import TOP, built_in_options
from distsgd.runner.settings.config import conf_dir, has, select
from distsgd.runner.settings.identity import VIRTUAL_GROUPS
from distsgd.runner.settings.schema import Composed, Settings

ROUNDS = "rounds"  # the length of a run, unless its method has a setting of that name, as SGP does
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


def in_full(request: Request, lines_of: Callable[[Request], list[Request]] = lambda line: [line]) -> Request:
    """Return the request with full keys. `lines_of` expands one that asks for studies."""
    short = [*filter(_is_short, request)]
    if not short and not any(map(_is_letter, request)):  # the usual case needs no composing
        return request
    for setting in short:
        for key, foreign in FOREIGN_NAMES.items():
            if setting.key in foreign:
                raise setting.refusal("there is no such key", f"write {key}={setting.value}")
    rest = request.keeping(lambda each: each not in short)
    try:
        configs = _chosen_options(lines := lines_of(rest))
    except ConfigError:
        return rest  # composing will report the unknown option

    def expand(setting: Setting) -> Setting:
        if setting in short and (own := _of_own_code(setting, configs, lines)):
            is_new = f"{own.rpartition('.')[0]}._target_" in request.keys  # as `own_code.with_targets` marks it
            return Setting(own, setting.value, "++" if is_new else "")
        if setting not in short and not _is_letter(setting):
            return setting
        key = _full_key(setting, configs) if setting in short else _key_of_letter(setting.key, configs)
        return Setting(key, setting.value) if key else setting

    _refuse_two_letters(short, configs)
    settings = tuple(map(expand, request))
    names = tuple(
        (typed.key, full.key)
        for typed, full in zip(request, settings, strict=True)
        if typed in short and full.key != ROUNDS
    )
    _refuse_shared_key(request, settings, names if len(configs) > 1 else ())
    return replace(request, settings=settings, short_names=names)


def refuse_ambiguous(request: Request, config: Settings) -> None:
    """Refuse a short name that was taken for an option's key, if the user's class has such an argument too."""
    for name, key in request.short_names:
        for other in _arguments_called(name, config) - {key}:
            raise ConfigError(name, ..., f"could be {other} or {key}", "write one of them")


def _arguments_called(name: str, config: Settings) -> set[str]:
    """Return the keys of such arguments of the typed classes. This imports them."""
    targets = {key: select(config, key) for key in config.typed if key.endswith("._target_") and has(config, key)}
    classes = {key.removesuffix("._target_"): target for key, target in targets.items() if target}
    return {f"{path}.{name}" for path, target in classes.items() if name in parameters_of(locate(target, path))}


def _refuse_shared_key(request: Request, settings: Sequence[Setting], names: ShortNames) -> None:
    """Refuse a letter of a sweep whose key another word has too. The methods could not tell whose value is left."""
    for name, key in names:
        others = {typed.key for typed, full in zip(request, settings, strict=True) if full.key == key} - {name}
        if others and not key.endswith(f".{name}"):
            raise ConfigError(f"{name} and {min(others)}", ..., f"both mean {key}", "write the full keys")


def _refuse_two_letters(short: Sequence[Setting], configs: Sequence[Composed]) -> None:
    """Refuse H=100 tau=5 if both stand for the same key of a method, because one would be lost."""
    names = sorted({each.key for each in short} & {*letters.PERIODS})
    for config in configs if len(names) > 1 else ():
        seen: dict[str, str] = {}
        for name in names:
            for key in _meant(name, config):
                if not key.endswith(f".{name}") and seen.setdefault(key, name) != name:
                    problem = f"both mean {key} of algorithm={config.choices['algorithm']}"
                    raise ConfigError(f"{seen[key]} and {name}", ..., problem, "write the full keys")


def _is_short(setting: Setting) -> bool:
    if setting.key == ROUNDS and not setting.prefix:
        return True
    return setting.key[:1] not in "-~" and setting.group not in (*TOP, "hydra") and not {"/", "@"} & {*setting.key}


def _is_letter(setting: Setting) -> bool:
    """Return whether a setting is like algorithm.H=100. Those of a user's class begin with ++, so they are not."""
    return not setting.prefix and setting.group == "algorithm" and setting.key.rpartition(".")[2] in letters.ALL


def _of_own_code(setting: Setting, configs: Sequence[Composed], lines: Sequence[Request]) -> str | None:
    """Return algorithm.beta for beta, if that is an argument of a typed class and no chosen option has such a key.

    The options come first, because the user's code imports torch.
    """
    if any(key.endswith(f".{setting.key}") for config in configs for key in _keys(config)):
        return None
    own = _chosen_options(lines, with_targets=True)
    meant = {key for each in own for key in _arguments_called(setting.key, each)}
    if not meant and setting.key in letters.PERIODS:
        meant = {key for each in own for key in _arguments_called("period", each)} & {letters.PERIOD}
    if len(meant) > 1:
        raise setting.refusal(f"could be {' or '.join(sorted(meant))}", "write one of them")
    return meant.pop() if meant else None


def _key_of_letter(key: str, configs: Sequence[Composed]) -> str | None:
    """Return algorithm.period for algorithm.H, if the letter means the same key in all chosen methods."""
    path, _, letter = key.rpartition(".")
    methods = [select(config, path) for config in configs]
    meant = {letters.key_for(letter, method, path) if isinstance(method, dict) else None for method in methods}
    return meant.pop() if len(meant) == 1 else None


def _chosen_options(lines: Sequence[Request], with_targets: bool = False) -> list[Composed]:
    """Compose the options that the lines choose, without their other settings."""

    def chooses(each: Setting) -> bool:
        return (conf_dir() / each.key).is_dir() or (with_targets and each.key.endswith("._target_"))

    unique = dict.fromkeys(Request(line.keeping(chooses).settings, line.folders, is_sweep=True) for line in lines)
    return [config for cells in compose_all([*unique]) for config, _ in cells]


def _keys(config: Composed) -> set[str]:
    unused = ("choices", "typed", *(() if config.launcher.has_cluster else VIRTUAL_GROUPS))
    return {key for key in dotted(config) if key.partition(".")[0] not in unused}


def _meant(name: str, config: Composed) -> list[str]:
    return letters.keys_called(name, _keys(config), config.algorithm)


def _full_key(setting: Setting, configs: Sequence[Composed]) -> str | None:
    """Return the key that a short name means, or refuse it with a hint. Return None to let Hydra refuse it."""
    name, keys = setting.key, sorted({key for config in configs for key in _keys(config)})
    of_each = [[key for key in _meant(name, config) if key != ROUNDS] for config in configs]
    meant = sorted({key for own in of_each for key in own})
    if len(meant) > 1 and max(map(len, of_each)) == 1 and all(key.startswith("algorithm.") for key in meant):
        meant = [f"algorithm.{name}"]
    if name == ROUNDS and meant and not all(of_each):
        problem = f"is {meant[0]} for some of these methods, and the run's length for others"
        raise setting.refusal(problem, f"write {meant[0]}, or give the others a sweep of their own")
    if f"{name}s" in TOP:  # epoch is probably a typo for epochs
        if not meant:
            return None
        meant.insert(0, f"{name}s")
    if len(meant) > 1:
        raise setting.refusal(f"could be {' or '.join(meant)}", "write one of them")
    if meant or name == ROUNDS:
        return meant[0] if meant else ROUNDS
    for config in configs:
        if advice := letters.advice(name, config.algorithm, "algorithm"):
            raise setting.refusal(f"there is no such key of algorithm={config.choices['algorithm']}", advice)
    if group := next((group for group, _, content in built_in_options() if name in content), None):
        options = ", ".join(option for _, option, content in built_in_options(group) if name in content)
        raise setting.refusal(f"the chosen {group} has no {group}.{name}", f"it is a key of {group}={options}")
    close = get_close_matches(name, [key.rpartition(".")[2] for key in keys], n=1, cutoff=0.7)
    if close and not get_close_matches(name, TOP, cutoff=0.7):
        similar = " or ".join(key for key in keys if key.endswith(f".{close[0]}"))
        raise ConfigError(name, ..., "there is no such key", f"did you mean {similar}?")
    return None
