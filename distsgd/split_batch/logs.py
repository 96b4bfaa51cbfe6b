"""Puts together what a framework logs of a step's batches, from the passes of all machines."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import numpy as np


class Logs(NamedTuple):
    """What was logged of the step's batch with this number, or of a part of it. All of it is JSON."""

    batch: int
    weight: float  # of the part in the `values` of its batch
    values: dict[str, float]  # a proof has shown how they follow from those of the parts
    counts: dict[str, Any]  # numbers or arrays that are known to add up


def of_whole_batches(parts: Iterable[Logs], are_sums: bool) -> list[Logs]:
    """Return one for each batch, in the script's order.

    >>> of_whole_batches([Logs(0, 1, {"a": 4}, {"n": 2}), Logs(0, 3, {"a": 8}, {"n": 3})], are_sums=False)
    [Logs(batch=0, weight=1.0, values={'a': 7.0}, counts={'n': 5})]
    """
    by_batch = defaultdict[int, list[Logs]](list)
    for part in parts:
        by_batch[part.batch].append(part)
    return [Logs(batch, 1.0, _values(own, are_sums), _counts(own)) for batch, own in sorted(by_batch.items())]


def _values(parts: Sequence[Logs], are_sums: bool) -> dict[str, float]:
    """A part without weight may have NaN."""
    found = {}
    for name in dict.fromkeys(name for part in parts for name in part.values):
        pairs = [(part.values[name], part.weight) for part in parts if name in part.values]
        if are_sums or len(pairs) == 1:
            found[name] = sum(value for value, _ in pairs)
        else:
            values, weights = zip(*([pair for pair in pairs if pair[1]] or [(pairs[0][0], 1)]), strict=True)
            found[name] = float(np.average(values, weights=weights))
    return found


def _counts(parts: Sequence[Logs]) -> dict[str, Any]:
    names = dict.fromkeys(name for part in parts for name in part.counts)
    return {name: np.sum([part.counts[name] for part in parts if name in part.counts], 0).tolist() for name in names}
