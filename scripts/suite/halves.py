"""The held-out trainings, and the two sets of tuned ones. Each set has its own seeds."""

from typing import NamedTuple

from suite import held_out, seen, tuned
from suite.parts import Training


class Half(NamedTuple):
    name: str
    trainings: tuple[Training, ...]
    seeds: tuple[int, ...]


TUNED, SEEN = Half("tuned", tuned.TRAININGS, (0, 1)), Half("seen", seen.TRAININGS, (2, 3, 4))
HELD_OUT = Half("held-out", held_out.TRAININGS, (5, 6, 7))
HALVES = {half.name: half for half in (HELD_OUT, SEEN, TUNED)}
