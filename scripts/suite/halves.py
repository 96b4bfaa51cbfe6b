"""The two halves of the benchmark. Each has its own seeds."""

from typing import NamedTuple

from suite import held_out, tuned
from suite.parts import Training


class Half(NamedTuple):
    name: str
    trainings: tuple[Training, ...]
    seeds: tuple[int, ...]


TUNED, HELD_OUT = Half("tuned", tuned.TRAININGS, (0, 1)), Half("held-out", held_out.TRAININGS, (2, 3, 4))
HALVES = {half.name: half for half in (HELD_OUT, TUNED)}
