"""Finds the lists to which a script adds during a replay, such as its history of losses. Those values are false."""

from typing import Any

from distsgd.core.variables import each_scope, members_of
from distsgd.integrations.script_loop.best_values import may_hold_scores

FALSE = "has replayed steps with later weights, so these lists of its script now hold FALSE VALUES: %s"


def lengths_of_lists() -> dict[str, int]:
    """Return them by paths such as `losses` and `history.val_loss`."""
    found: dict[str, int] = {}

    def read(scope: dict[str, Any]) -> None:
        for name, value in [*scope.items()]:
            members = members_of(value) if may_hold_scores(value) and not str(name).startswith("__") else {}
            for path, each in [(name, value), *((f"{name}.{key}", each) for key, each in [*members.items()])]:
                if type(each) is list and not (each and hasattr(type(each[0]), "shape") and each[0].shape):
                    found.setdefault(path, len(each))

    each_scope(read)
    return found


def grown_since(before: dict[str, int]) -> list[str]:
    return sorted(path for path, length in lengths_of_lists().items() if length > before.get(path, length))
