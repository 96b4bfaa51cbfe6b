"""The time to a loss, from complete runs of different lengths.

Each run decays its learning rate to zero. Stopping one long run at the target would favour methods that average,
because averaging removes the noise of a high learning rate.
"""

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

SHORTEST = 8
FLAT = 0.25  # a doubling that gains less than this share of the previous one's gain has met the loss's floor


class Point(NamedTuple):
    """The end of one run. The loss of a run that diverged is infinite."""

    steps: float
    seconds: float
    bytes_sent: float
    loss: float


def improving(points: Sequence[Point]) -> list[Point]:
    """Keep the runs that end lower than all shorter ones."""
    kept: list[Point] = []
    for point in sorted(points):
        if point.loss < (kept[-1].loss if kept else math.inf):
            kept.append(point)
    return kept


def target_of(points: Sequence[Point]) -> float:
    """Return a loss that other seeds reach too: that of the run before the longest.

    On little data, the held-out loss meets a floor, which differs from seed to seed. The target then stays two
    doublings before the floor.
    """
    kept = improving(points)
    while len(kept) > 2 and kept[-2].loss - kept[-1].loss < FLAT * (kept[-3].loss - kept[-2].loss):
        kept.pop()
    doublings = 1 if kept[-1] == max(points) else 2
    return kept[max(0, len(kept) - 1 - doublings)].loss


def at_loss(points: Sequence[Point], loss: float) -> Point:
    """Estimate the run that ends at `loss`. The loss is taken as linear in the logarithm of the length.

    >>> at_loss([Point(100, 10, 0, 3.0), Point(400, 40, 0, 2.0)], 2.5)
    Point(steps=200.0, seconds=20.0, bytes_sent=0, loss=2.5)
    """
    kept = improving(points)
    if len(kept) == 1:
        return kept[0]
    short, long = next((pair for pair in pairwise(kept) if pair[1].loss <= loss), kept[-2:])
    share = min(3.0, max(-20.0, (short.loss - loss) / (short.loss - long.loss)))  # limits extrapolation
    steps, seconds, sent = (a * (b / a) ** share if a and b else b for a, b in zip(short[:3], long[:3], strict=True))
    return Point(steps, seconds, sent, loss)


def reaching(points: Sequence[Point], loss: float) -> Point | None:
    """Like `at_loss`, but without extrapolation. Return None if no run gets that low."""
    kept = improving(points)
    if not kept or kept[-1].loss > loss:
        return None
    return kept[0] if kept[0].loss <= loss else at_loss(kept, loss)
