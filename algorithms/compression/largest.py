"""Find the largest entries of a long vector on a CPU, several times as fast as `torch.topk` and with less memory.

A sample gives a size that slightly more than the wanted entries exceed. Only those are then compared.
Comparing and selecting use the tensors' NumPy views, on which they take a sixth of the time.
"""

import math
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from distsgd.algorithms.compression.number_types import widened
from distsgd.algorithms.compression.pieces import pieces_on

SAMPLE = 1 << 16
DEVIATIONS = 5  # the sample's error that is allowed for


def largest_places(x: Tensor, count: int) -> Tensor:
    """Return the ascending indices of the `count` largest magnitudes. Among equal ones, the first are taken."""
    stream = torch.Generator().manual_seed(0)
    drawn = torch.randint(len(x), [SAMPLE], generator=stream, device="cpu")  # a stride could match a layer
    expected = count * SAMPLE / len(x)
    rank = math.ceil(expected + DEVIATIONS * (math.sqrt(expected) + 1))
    low = _largest(_sizes(x[drawn]), rank) if rank < SAMPLE else 0.0
    places = _where(x, lambda sizes: ~(sizes <= low), len(x))  # NaN counts as the largest, as in torch
    if len(places) < count:
        places = torch.cat([places, _where(x, lambda sizes: sizes == low, count - len(places))]).sort().values
    if len(places) > count:
        sizes = _sizes(x[places])
        edge = _largest(sizes.copy(), count)
        is_taken = ~(sizes <= edge)
        is_taken[(sizes == edge).nonzero()[0][: count - is_taken.sum()]] = True
        places = torch.from_numpy(places.numpy()[is_taken])
    if len(places) != count:  # the sample has misled us, or there are too many NaNs
        return x.abs().topk(count, sorted=False).indices.sort().values
    return places


def _sizes(x: Tensor) -> Any:
    return widened(x).abs().numpy()


def _largest(sizes: Any, rank: int) -> Any:
    """Return the size of this rank, where 1 is the largest. This reorders the sizes."""
    sizes.partition(-rank)
    return sizes[-rank]


def _where(x: Tensor, holds: Callable[[Any], Any], most: int) -> Tensor:
    """Return the first indices whose magnitudes meet a condition."""
    found = []
    for piece in pieces_on(x.device, slice(0, len(x))):
        found.append(torch.from_numpy(holds(_sizes(x[piece])).nonzero()[0][:most] + piece.start))
        if not (most := most - len(found[-1])):
            break
    return torch.cat(found)
