"""Checks that the settings of links, compute times, costs and failures share."""

from collections.abc import Callable, Mapping
from math import inf
from typing import Any, TypeGuard

from distsgd.runner.errors import ConfigError

Range = tuple[Callable[[float], bool], str]  # a test, and how an error describes it
NON_NEGATIVE: Range = (lambda x: 0 <= x < inf, "a number, 0 or more")
POSITIVE: Range = (lambda x: 0 < x < inf, "a positive number")
ONE_OR_MORE: Range = (lambda x: 1 <= x < inf, "a number, 1 or more")
FRACTION: Range = (lambda x: 0 <= x <= 1, "between 0 and 1")
EFFICIENCY: Range = (lambda x: 0 < x <= 1, "above 0 and at most 1")
SECONDS: Range = (lambda x: 0 <= x < inf, "seconds, 0 or more")
UNIT = "in bytes per second: 10 Gbit/s is 1.25e9, 100 Mbit/s is 1.25e7"
BANDWIDTH: Range = (lambda x: x > 0, f"a positive number, {UNIT}")
PLAUSIBLE_BANDWIDTH: Range = (lambda x: x >= 1e5, f"1e5 or more, {UNIT}")  # less suggests the wrong unit
SPEED: Range = (lambda x: 1e5 <= x < inf, "1e5 or more, in bytes per second: 2 GB/s is 2e9")
WINDOW: Range = (lambda x: 1e3 <= x < inf, "null for no limit, or 1000 bytes or more: 10 MB is 1e7")
CORE_BANDWIDTH: Range = (PLAUSIBLE_BANDWIDTH[0], f"null for no limit, or a positive number of 1e5 or more, {UNIT}")


def is_number(value: object) -> TypeGuard[int | float]:
    return isinstance(value, int | float) and not isinstance(value, bool)


def check_numbers(group: str, values: Mapping[str, Any], *, optional: bool = False, **ranges: Range) -> None:
    """Refuse a setting of `group` that is outside its range. An `optional` setting may be null."""
    for name, (allows, description) in ranges.items():
        value = values.get(name)
        if not (allows(value) if is_number(value) else optional and value is None):
            raise ConfigError(f"{group}.{name}", value, f"must be {description}")


def require_entry(holds: object, key: str, entry: Any, problem: str, remedy: str = "") -> None:
    """Refuse one entry of the list at `key` unless the condition holds."""
    if not holds:
        raise ConfigError(key, ..., f"{entry}: ".replace("'", "") + problem, remedy)


def node_pairs(key: str, entry: Any, nodes: int) -> list[tuple[int, int]]:
    """Return (source, target) for each direction in an entry such as {link: [2, 5], both_ways: true}."""
    ends: Any = entry.get("link") if isinstance(entry, dict) else None
    is_pair = isinstance(ends, list) and [type(end) for end in ends] == [int, int]
    require_entry(is_pair, key, entry, f"link must be two nodes from 0 to {nodes - 1}, e.g. {{link: [0, 1], ...}}")
    for end in ends:
        require_entry(0 <= end < nodes, key, entry, f"there is no node {end}; nodes are 0 to {nodes - 1}")
    (source, target), both_ways = ends, entry.get("both_ways", False)
    require_entry(source != target, key, entry, "a link joins two different nodes")
    require_entry(isinstance(both_ways, bool), key, entry, "both_ways must be true or false")
    return [(source, target), (target, source)] if both_ways else [(source, target)]
