"""Find the largest entries of a long vector on a CPU, several times as fast as `torch.topk` and with less memory.

A sample gives a size that slightly more than the wanted entries exceed. Only those are then compared.
"""

import math
from collections.abc import Callable
from typing import Any

import numpy as np
import torch
from torch import Tensor

from distsgd.algorithms.compression.number_types import widened
from distsgd.algorithms.compression.pieces import pieces_on

SAMPLE = 1 << 16
DEVIATIONS = 5  # the sample's error that is allowed for


def largest_places(x: Tensor, count: int) -> Tensor:
    """Return the ascending indices of the `count` largest magnitudes. Among equal ones, the first are taken."""
    drawn = np.random.default_rng(0).integers(len(x), size=SAMPLE)  # a stride could match the width of a layer
    expected = count * SAMPLE / len(x)
    rank = max(0, SAMPLE - math.ceil(expected + DEVIATIONS * (math.sqrt(expected) + 1)))
    low = np.partition(_sizes(x[torch.from_numpy(drawn)]), rank)[rank] if rank else 0.0
    places = _where(x, lambda sizes: ~(sizes <= low), len(x))  # NaN counts as the largest, as in torch
    if len(places) < count:
        places = np.sort(np.concatenate([places, _where(x, lambda sizes: sizes == low, count - len(places))]))
    if len(places) > count:
        sizes = _sizes(x[torch.from_numpy(places)])
        edge = np.partition(sizes, -count)[-count]
        is_taken = ~(sizes <= edge)
        is_taken[np.flatnonzero(sizes == edge)[: count - np.count_nonzero(is_taken)]] = True
        places = places[is_taken]
    if len(places) != count:  # the sample has misled us, or there are too many NaNs
        return x.abs().topk(count, sorted=False).indices.sort().values
    return torch.from_numpy(places)


def _sizes(x: Tensor) -> np.ndarray[Any, Any]:
    return widened(x).abs().numpy()


def _where(x: Tensor, holds: Callable[[np.ndarray[Any, Any]], Any], most: int) -> np.ndarray[Any, Any]:
    """Return the first indices whose magnitudes meet a condition."""
    found = []
    for piece in pieces_on(x.device, slice(0, len(x))):
        found.append(np.flatnonzero(holds(_sizes(x[piece])))[:most] + piece.start)
        if not (most := most - len(found[-1])):
            break
    return np.concatenate(found)
