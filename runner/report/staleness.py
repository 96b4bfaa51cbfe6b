"""Histograms of staleness: how many steps old an update was when it was applied."""

from collections import Counter
from collections.abc import Mapping, Sequence

from distsgd.runner.report.derived import Frame, records
from distsgd.runner.runs.order import Key, grouped


def folded(frame: Frame, keys: Sequence[str]) -> dict[Key, Counter[int]]:
    """Add up the histograms of the runs that agree in `keys`. A summary stores age:count pairs, as in "0:120,1:30"."""
    histograms: dict[Key, Counter[int]] = {}
    for key, group in grouped((row for row in records(frame) if row.get("staleness")), keys).items():
        for age, count in (pair.split(":") for row in group for pair in row["staleness"].split(",")):
            histograms.setdefault(key, Counter())[int(age)] += int(count)
    return histograms


def mean(counts: Mapping[int, int]) -> float:
    """Return the mean age.

    >>> mean({0: 3, 4: 1})
    1.0
    """
    return sum(age * count for age, count in counts.items()) / sum(counts.values())
