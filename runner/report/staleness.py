"""Histograms of staleness: how many steps old an update was when it was applied."""

from collections import Counter
from collections.abc import Mapping, Sequence

from distsgd.runner.report.derived import Frame
from distsgd.runner.runs.order import Key, grouped


def counts_of(text: str) -> Counter[int]:
    """Parse a summary's age:count pairs, such as "0:120,1:30"."""
    return Counter({int(age): int(count) for age, count in (pair.split(":") for pair in text.split(",") if pair)})


def folded(frame: Frame, keys: Sequence[str]) -> dict[Key, Counter[int]]:
    """Add up the histograms of the runs that agree in `keys`."""
    groups = grouped((row for row in frame if row.get("staleness")), keys)
    return {key: sum((counts_of(row["staleness"]) for row in rows), Counter[int]()) for key, rows in groups.items()}


def mean(counts: Mapping[int, int]) -> float:
    """Return the mean age.

    >>> mean({0: 3, 4: 1})
    1.0
    """
    return sum(age * count for age, count in counts.items()) / sum(counts.values())
