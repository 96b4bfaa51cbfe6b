"""All that the processes of a worker must agree on before a step. It takes them one collective."""

from typing import NamedTuple

from distsgd.core.elastic.lifecycle import Readiness


class Flags(NamedTuple):
    """What one process sees, or the largest of each number over all of them."""

    is_inside_round: int = 0
    is_wanted: int = 0  # see `Readiness` for these two
    is_left_out: int = 0
    has_other_members: int = 0  # than those among whom the data is shared out
    signal: int = 0
    must_end: int = 0  # the scripts of all workers have agreed on this step
    order: int = 0  # of `distsgd join`, like the next two
    must_send: int = 0
    must_save: int = 0

    @property
    def readiness(self) -> Readiness:
        return Readiness(self.is_inside_round, self.is_wanted)
