"""Puts together what a framework logs of a step's batches, from the passes of all machines."""

import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Any, NamedTuple

import numpy as np

from distsgd.split_batch.options import Loss

MOST_VALUES = 128  # for which a proof can answer


class Logs(NamedTuple):
    """What was logged of the step's batch with this number, or of a part of it. All of it is JSON."""

    batch: int
    values: dict[str, Any]  # numbers or arrays
    samples: int = 0
    tokens: float = 0.0
    is_proven: bool = True  # otherwise a value is only a guess, the mean of its parts


def code_of(name: str, way: int) -> int:
    """Return the number by which a proof answers that this value follows from its parts in this way."""
    return zlib.crc32(f"{name} {way:d}".encode())


def of_whole_batches(parts: Iterable[Logs], proven: Collection[int]) -> list[Logs]:
    """Return one for each batch, in the script's order."""
    by_batch = defaultdict[int, list[Logs]](list)
    for part in parts:
        by_batch[part.batch].append(part)
    return [own[0] if len(own) == 1 else _joined(own, proven) for _, own in sorted(by_batch.items())]


def _joined(parts: Sequence[Logs], proven: Collection[int]) -> Logs:
    """Zeros need no proof. A part without tokens may have NaN."""
    whole, is_proven = {}, True
    for name in dict.fromkeys(name for part in parts for name in part.values):
        way = next((each for each in Loss if code_of(name, each) in proven), None)
        own = [part for part in parts if name in part.values]
        values = np.array([part.values[name] for part in own])
        weights = np.array([part.tokens if way == Loss.TOKEN_MEAN else part.samples for part in own])
        is_proven &= len(own) == len(parts) and (way is not None or not values.any())
        mean = np.average(values[weights > 0], 0, weights[weights > 0]) if weights.any() else values[0]
        whole[name] = (values.sum(0) if way == Loss.SUM else mean).tolist()
    return Logs(parts[0].batch, whole, is_proven=is_proven)
