"""Fit the typed words to each cell of a sweep over options.

A word is left out of the cells to which it does not apply, if it applies to another. So in
`-m algorithm=allreduce,dpsgd algorithm.period=1,4 topology=ring,tree topology.children=3`, AllReduce runs once, and
only the tree has children. A word that applies to no cell stays, and is refused as in a single run.
"""

import copy
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from distsgd.core.conf import letters, names
from distsgd.core.conf.build import dotted, locate, parameters_of, targets
from distsgd.core.conf.options import RUNNER_KEYS
from distsgd.runner.configuration.tuning import make_provisional
from distsgd.runner.data.files import note
from distsgd.runner.errors import ConfigError
from distsgd.runner.request.own_code import with_targets
from distsgd.runner.request.request import Setting, ShortNames
from distsgd.runner.settings.config import has, select
from distsgd.runner.settings.identity import chosen, ledger_entry
from distsgd.runner.settings.schema import Composed, Config, Node

Words = tuple[str, ...]
OF_THE_RUNNER = {
    *(f"algorithm.{key}" for key in RUNNER_KEYS),
    *("topology.weights", "sampling.seed", "optimizer.clip_norm", "optimizer.reference_lr"),
}
"""The runner reads these settings itself, so a user's class has them without such an argument."""
WITHOUT_BASE = ("topology", "model")  # a user's class has none of the settings of the option that it replaces


@dataclass(frozen=True)
class Misfit:
    """Why a word does not apply to a cell. `instead` has the word that means the same there, if there is one."""

    reason: str
    instead: Words = ()


def fitted(cells: Sequence[Words], misfits_of: Callable[[Words], Mapping[str, Misfit]]) -> list[Words]:
    """Return the words of each different cell."""
    pairs = [(words, misfits_of(words)) for words in cells]
    used = {Setting.of(word).key for words, misfits in pairs for word in words if word not in misfits}

    def fit(word: str, misfit: Misfit | None) -> Words:
        if misfit is None or Setting.of(word).key not in used:
            return (word,)
        if not misfit.instead:
            note(misfit.reason)
        return misfit.instead

    kept = (tuple(each for word in words for each in fit(word, misfits.get(word))) for words, misfits in pairs)
    return [*dict.fromkeys(kept)]


def foreign_settings(
    words: Words, options: Node, choices: Mapping[str, str | None], short_names: ShortNames
) -> dict[str, Misfit]:
    """Return the settings that a cell's options lack. `options` are their merged files, without the typed values."""
    typed = {each.key: each.value for each in map(Setting.of, with_targets(words))}
    misfits = {}
    for word in words:
        key, value, _ = Setting.of(word)
        group, _, name = key.partition(".")
        if group not in choices or not name or name.endswith("_target_"):
            continue
        target = typed.get(f"{group}._target_")
        if not (_takes(target, key, options) if target else has(options, key) or word.startswith("+")):
            option = target or typed.get(group) or choices[group]
            reason = f"{key}: does not apply to {group}={option}, which runs without it"
            own = _in_its_terms(key, options, target, short_names)
            misfits[word] = Misfit(reason, (f"{own}={value}",) if own and own not in typed else ())
    return misfits


def _in_its_terms(key: str, options: Node, target: str | None, short_names: ShortNames) -> str | None:
    """Translate a letter: H=4 sets the method's period, wherever that is, and algorithm.H=4 what its paper calls H."""
    name = next((name for name, full in short_names if full == key and name in letters.PERIODS), None)
    if target:
        is_period = name and key.startswith("algorithm.") and _takes(target, letters.PERIOD, options)
        return letters.PERIOD if is_period else None
    if name and (meant := letters.keys_called(name, dotted(options))):
        return meant[0]
    path, _, letter = key.rpartition(".")
    return letters.key_for(letter, node, path) if isinstance(node := select(options, path), dict) else None


def _takes(target: str, key: str, options: Node) -> bool:
    """Return whether a user's class or function has a setting."""
    group, name, *_ = key.split(".")
    if key in OF_THE_RUNNER or (group not in WITHOUT_BASE and has(options, key)):
        return True
    try:
        parameters = parameters_of(locate(names.standard(target), group)).values()
    except ConfigError:  # planning reports it
        return True
    has_any = any(each.kind is each.VAR_KEYWORD and each.name != "backend_kwargs" for each in parameters)  # NetworkX's
    return has_any or name in (each.name for each in parameters)


def is_about_graph(word: str) -> bool:
    return Setting.of(word).group == "topology"


def needless_graph(words: Words, compose: Callable[[Words], Composed]) -> dict[str, Misfit]:
    """Return the words about the topology if a cell's method uses none."""
    config = compose(tuple(word for word in words if not is_about_graph(word)))
    misfit = Misfit(f"{chosen(config, 'algorithm')}: uses no topology, so it runs without one")
    return {} if uses_graph(config) else dict.fromkeys(filter(is_about_graph, words), misfit)


def uses_graph(config: Composed) -> bool:
    """A user's class or an inner method may need a topology although its option brings none, so these are built."""
    if config.choices["topology"] != "none":
        return True
    if [*map(names.short, targets(config.algorithm))] == [ledger_entry(config, "algorithm").get("_target_")]:
        return False  # after an import of torch here, the fork server would have to import it again
    from distsgd.runner.configuration.factories import make_algorithm
    from distsgd.runner.configuration.inherited import drop_unused_method_settings

    own = Config(copy.deepcopy(config))
    try:
        make_provisional(own)
        drop_unused_method_settings(own)
        return make_algorithm(own).topology != "none"
    except ConfigError:  # planning reports it
        return True
