"""Sort, group and list values of mixed types."""

import math
import re
from collections.abc import Iterable, Sequence
from typing import Any

from distsgd.core.conf.build import nearest
from distsgd.runner.errors import ConfigError
from distsgd.runner.runs.files import Row

Key = tuple[Any, ...]
"""The values that a group of runs has in common, such as ("sgp", 8) for method and nodes."""
_LONG_NUMBER = re.compile(r"(?<![\w.])\d+\.\d{13,}(?:e[+-]\d+)?(?![\w.])")


def is_number(value: Any) -> bool:
    """Return whether the value is a float, or an integer that fits into a float."""
    return isinstance(value, float) or (isinstance(value, int) and not isinstance(value, bool) and abs(value) < 1e308)


def as_meant(value: Any) -> Any:
    """Remove the rounding error that a sweep such as range(0.1,0.4,0.1) leaves in a number, or in a text's numbers.

    >>> as_meant(0.1 + 0.2), as_meant("a=0.7999999999999999, b=2"), as_meant(1 / 3)
    (0.3, 'a=0.8, b=2', 0.3333333333333333)
    """
    if isinstance(value, str):
        return _LONG_NUMBER.sub(lambda found: str(as_meant(float(found[0]))), value)
    if isinstance(value, float) and math.isclose(short := float(f"{value:.9g}"), value, rel_tol=1e-13):
        return short
    return value


def unknown_name(key: str, value: str, allowed: Iterable[str]) -> ConfigError:
    """Return the error for a name that does not exist. It suggests similar names."""
    return ConfigError(key, ..., f"there is no {value!r}", nearest(value, allowed))


def natural_order(value: Any) -> tuple[int, float, tuple[str | float, ...]]:
    """Return a sort key: missing values first, then numbers, `allreduce` and other text. K1=4 comes before K1=16."""
    if value is None or (isinstance(value, float) and math.isnan(value)):
        return 0, 0.0, ()
    if is_number(value):
        return 1, float(value), ()
    parts = re.split(r"(\d+(?:\.\d+)?(?:e[+-]?\d+)?)", str(value))  # text and numbers alternate
    rank = 2 if str(value).startswith("allreduce") else 3
    return rank, 0.0, tuple(float(part) if i % 2 else part for i, part in enumerate(parts))


def in_order(keys: Iterable[Key]) -> list[Key]:
    return sorted(keys, key=lambda key: [natural_order(value) for value in key])


def grouped(rows: Iterable[Row], keys: Sequence[str]) -> dict[Key, list[Row]]:
    """Group the rows that agree in `keys`. The groups come in natural order."""
    groups: dict[Key, list[Row]] = {}
    for row in rows:
        groups.setdefault(tuple(map(row.get, keys)), []).append(row)
    return {key: groups[key] for key in in_order(groups)}


def shorten(values: Sequence[Any], most: int = 10) -> str:
    """List the first values and count the rest: `a, b, c, and 4 more`."""
    return ", ".join(map(str, values[:most])) + (f", and {len(values) - most} more" if len(values) > most else "")
