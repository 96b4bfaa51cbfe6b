"""A user's class or function in place of an option: `algorithm=mine:Method` means `algorithm._target_=mine.Method`."""

import re
from collections.abc import Sequence

GROUPS = "algorithm|topology|compression|dataset|sampling|model|optimizer|schedule|problem.loss|problem.scores"
OWN_CODE = re.compile(rf"({GROUPS})(?:\._target_(?=.*\.py\\?:))?=([\w.]+?)(?:\.py)?\\?:([\w.]+)")
"""Matches group=module:Class and group._target_=module.py:Class. Hydra escapes the colon when it expands a sweep."""


def with_targets(words: Sequence[str]) -> list[str]:
    """Rewrite module:Class as a `_target_`, and mark the settings of every typed `_target_` as new keys (++).

    >>> with_targets(["algorithm=mine:Method", "algorithm.H=4", "nodes=2"])
    ['algorithm._target_=mine.Method', '++algorithm.H=4', 'nodes=2']
    """
    words = [OWN_CODE.sub(r"\1._target_=\2.\3", word) if OWN_CODE.fullmatch(word) else word for word in words]
    replaced = tuple(word.lstrip("+").partition("_target_=")[0] for word in words if "._target_=" in word)

    def is_new(word: str) -> bool:  # by default, these do not even have the key `_target_`
        return word.startswith(
            ("compression.", "problem.loss.", "problem.scores.") if "._target_=" in word else replaced
        )

    return [f"++{word}" if is_new(word) else word for word in words]
