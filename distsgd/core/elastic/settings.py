"""Where and how one worker takes part."""

import logging
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from distsgd.core.elastic.local_group import LocalGroup
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.elastic.seats import Seats
from distsgd.core.environment import env
from distsgd.core.files import Row
from distsgd.errors import ConfigError

log = logging.getLogger("distsgd")


class PeerSettings(NamedTuple):
    rendezvous: Rendezvous
    rank: int
    size: int  # the number of all workers. With `seats`, the most that there can be
    host: str | None  # the address to listen on; None: all
    detection_s: float
    timeout_s: float
    local: LocalGroup = LocalGroup()
    compared: Mapping[str, object] = {}  # what must be the same on all workers. It goes into the record
    seats: Seats | None = None  # if `distsgd join` hands out the ranks
    has_scaler: bool = False  # this worker scales its loss, as it must with fp16

    @property
    def expected(self) -> Sequence[int]:
        """The ranks that take part, or would if nothing had failed."""
        if self.seats is None:
            return range(self.size)
        return [rank for rank in sorted({*self.seats.expected, self.rank}) if rank < self.size]

    @property
    def enough(self) -> int:
        """So many workers begin without waiting for more."""
        return self.size if self.seats is None else self.seats.enough

    @property
    def title(self) -> str:
        return f"{'rank' if self.seats is None else 'machine'} {self.rank}"

    def rank_is_taken(self, record: Row) -> ConfigError:
        problem = f"process {record['pid']} on {record['machine']} already has this rank in {self.rendezvous}"
        remedy = "give each worker its own rank and each training its folder, or end that process"
        remedy = remedy if self.seats is None else "end that process, and repeat the command"
        return ConfigError("rank", self.rank, problem, remedy)

    def say(self, text: str) -> None:
        """Print a sentence whose subject is this worker, once for all its processes."""
        if self.local.rank == 0:
            log.warning("distsgd: worker %d %s", self.rank, text)

    def say_soon(self, text: str) -> None:
        """For threads that heartbeats depend on. The log may lie on the very disk that has stalled."""
        env.spawn(self.say, text).join(0.1)


def named(ranks: Sequence[int]) -> str:
    return f"worker{'s' * (len(ranks) > 1)} {', '.join(map(str, sorted(ranks)))}"
