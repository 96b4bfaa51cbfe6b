"""Translate the symbols of a paper into settings: DiLoCo's H is `algorithm.period`."""

from collections.abc import Collection

from distsgd.core.conf import names
from distsgd.core.conf.build import Node
from distsgd.core.conf.declarations import declared

ALL = {letter for letters in declared("paper_symbols").values() for letter in letters}
PERIOD = "algorithm.period"
PERIODS = "K", "H", "tau", "period"  # the usual names for the steps between two averages
OTHER_PERIODS = "tau", "T", "comm_interval"  # the keys of those built-in methods whose one period has another name
BETWEEN = "the steps between communications"
SYNONYMS = {
    BETWEEN: ("period", "H", "K", "T", "tau", "K1", "K2", "comm_interval", "n_push"),
    "the steps between fetches": ("n_fetch", "n_pull"),
    "the method's momentum": ("mu", "outer_momentum", "slow_momentum", "block_momentum", "delta"),
}
"""Names that different methods use for the same thing. They are only suggested: DiLoCo's T counts outer steps."""


def key_for(letter: str, method: Node, path: str) -> str | None:
    """Return the full key that a letter stands for in the built-in method at `path`, or in a method inside it."""
    if letter in method or not _is_built_in(method):
        return None
    target = names.full(str(method["_target_"]))
    if (key := declared("paper_symbols").get(target, {}).get(letter)) in method:
        return f"{path}.{key}"
    inner = {key_for(letter, part, f"{path}.{key}") for key, part in method.items() if isinstance(part, dict)} - {None}
    return inner.pop() if len(inner) == 1 else None


def _is_built_in(method: Node) -> bool:
    return names.full(str(method.get("_target_"))).startswith(f"{names.PACKAGE}.algorithms")


def keys_called(name: str, keys: Collection[str], method: Node) -> list[str]:
    """Return what a short name means in one run, which has these `keys` and this method.

    That is the keys that end in it, or else the method's outermost period, or else the symbol of its paper.
    """
    if meant := sorted(key for key in keys if key.endswith(f".{name}")):
        return meant
    if name in PERIODS:
        periods = [key for key in keys if key.startswith("algorithm.") and key.endswith(".period")]
        others = [f"algorithm.{key}" for key in OTHER_PERIODS if key in method and _is_built_in(method)]
        if found := sorted(periods, key=len) or others:
            return found[:1]
    return [key] if (key := key_for(name, method, "algorithm")) else []


def advice(name: str, method: Node, path: str) -> str | None:
    """Suggest what to type if the method at `path` has no key `name`, but some paper uses that name."""
    if key := key_for(name, method, path):
        return f"write {key}"
    for meaning, synonyms in SYNONYMS.items():
        if name in synonyms and (keys := [f"{path}.{key}" for key in synonyms if key in method]):
            return f"for {meaning}, write {' or '.join(keys)}"
    return None
