"""A user's class or function in place of an option: `algorithm=mine:Method` means `algorithm._target_=mine.Method`."""

import re
from collections.abc import Collection, Sequence

from distsgd.core.conf import letters
from distsgd.runner.config import has, select
from distsgd.runner.data.files import notes
from distsgd.runner.schema import Composed

GROUPS = "algorithm|topology|compression|dataset|sampling|model|optimizer|schedule"
OWN_CODE = re.compile(rf"({GROUPS})(?:\._target_(?=.*\.py\\?:))?=([\w.]+?)(?:\.py)?\\?:([\w.]+)")
"""Matches group=module:Class and group._target_=module.py:Class. Hydra escapes the colon when it expands a sweep."""


def with_targets(words: Sequence[str]) -> list[str]:
    """Rewrite module:Class as a `_target_`, and mark the settings of every typed `_target_` as new keys (++).

    >>> with_targets(["algorithm=mine:Method", "algorithm.H=4", "nodes=2"])
    ['algorithm._target_=mine.Method', '++algorithm.H=4', 'nodes=2']
    """
    words = [OWN_CODE.sub(r"\1._target_=\2.\3", word) if OWN_CODE.fullmatch(word) else word for word in words]
    replaced = tuple(word.lstrip("+").partition("_target_=")[0] for word in words if "._target_=" in word)

    def is_new(word: str) -> bool:  # compression=none does not even have the key `_target_`
        return word.startswith("compression." if "._target_=" in word else replaced)

    return [f"++{word}" if is_new(word) else word for word in words]


def applicable(word: str, groups: Collection[str], config: Composed) -> str | None:
    """Adapt a setting to a built-in option that shares a sweep with a user's class; None if it does not apply.

    This is a released name. Sweeps use `fitting.foreign_settings`, which covers all options.
    """
    key, _, value = word.partition("=")
    group, (path, _, name) = key.partition(".")[0], key.rpartition(".")
    if group not in groups or has(config, key):
        return word
    if isinstance(node := select(config, path), dict) and (full := letters.key_for(name, node, path)):
        return f"{full}={value}"
    notes[f"{key}: does not apply to {group}={config.choices[group]}, which runs without it"] = None
    return None
