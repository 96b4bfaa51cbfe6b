"""The held-out trainings, the two sets of tuned ones, and those with a low rate. Each set has its own seeds."""

from typing import NamedTuple

from suite import held_out, low_rate, seen, tuned
from suite.parts import Training


class Half(NamedTuple):
    name: str
    trainings: tuple[Training, ...]
    seeds: tuple[int, ...]


TUNED, SEEN = Half("tuned", tuned.TRAININGS, (0, 1)), Half("seen", seen.TRAININGS, (2, 3, 4))
HELD_OUT = Half("held-out", held_out.TRAININGS, (5, 6, 7))
LOW_RATE = Half("low-rate", low_rate.TRAININGS, (8,))
HALVES = {half.name: half for half in (HELD_OUT, SEEN, TUNED, LOW_RATE)}
