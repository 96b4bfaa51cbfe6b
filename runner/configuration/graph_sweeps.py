"""Fit the words about topologies to each cell of a sweep.

A word is left out of the cells to which it does not apply, if it applies to another. So in
`-m algorithm=allreduce,dpsgd topology=ring,tree topology.children=3`, AllReduce runs once, and only the tree has
children. A word that applies to no cell stays, and is refused as in a single run.
"""

import copy
import inspect
from collections.abc import Callable, Sequence

from distsgd.core.conf.build import locate
from distsgd.runner.config import has
from distsgd.runner.configuration.typed import key_of
from distsgd.runner.data.files import note
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import chosen
from distsgd.runner.schema import Composed, Config

Words = tuple[str, ...]
Parts = Callable[[Words], Composed]
"""Composes the options of a cell and its method's settings, without its other values."""
CHOOSING = ("topology", "topology._target_")


def is_about_graph(word: str) -> bool:
    return key_of(word).partition(".")[0] == "topology"


def fitted(cells: Sequence[Words], parts: Parts) -> list[Words]:
    """Return the words of each different cell."""
    unused = [_unused(words, parts) for words in cells]
    used = {key_of(word) for words, its in zip(cells, unused, strict=True) for word in words if word not in its}
    kept = []
    for words, its in zip(cells, unused, strict=True):
        left_out = {word: reason for word, reason in its.items() if key_of(word) in used}
        for reason in left_out.values():
            note(reason)
        kept.append(tuple(word for word in words if word not in left_out))
    return [*dict.fromkeys(kept)]


def _unused(words: Words, parts: Parts) -> dict[str, str]:
    """Return the words about the topology that do not apply to a cell, each with a note."""
    about_graph = [*filter(is_about_graph, words)]
    without = parts(tuple(word for word in words if word not in about_graph))
    if not _uses_graph(without):
        return dict.fromkeys(about_graph, f"{chosen(without, 'algorithm')}: uses no topology, so it runs without one")
    settings = [word for word in about_graph if key_of(word) not in CHOOSING]
    config = parts(tuple(word for word in words if word not in settings)) if settings else without
    reason = f"does not apply to topology={chosen(config, 'topology')}, which runs without it"
    return {word: f"{key_of(word)}: {reason}" for word in settings if not _takes(config, key_of(word))}


def _uses_graph(config: Composed) -> bool:
    """A method that brings no topology has to be built, because a user's class or an inner method may need one."""
    from distsgd.runner.configuration.factories import make_algorithm
    from distsgd.runner.configuration.inherited import drop_unused_method_settings

    if config.choices["topology"] != "none":
        return True
    own = Config(copy.deepcopy(config))
    try:
        drop_unused_method_settings(own)
        return make_algorithm(own).topology != "none"
    except ConfigError:  # planning reports it
        return True


def _takes(config: Composed, key: str) -> bool:
    """Return whether the chosen topology has a setting."""
    if "topology._target_" not in config.typed:
        return has(config, key)
    name = key.split(".")[1]
    try:
        parameters = inspect.signature(locate(config.topology["_target_"], "topology")).parameters.values()
    except ConfigError:
        return True
    has_any = any(each.kind is each.VAR_KEYWORD and each.name != "backend_kwargs" for each in parameters)  # NetworkX's
    return has_any or name in ("weights", *(each.name for each in parameters))
