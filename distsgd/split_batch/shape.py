"""The machine that starts a run defines its steps. The others learn their shape before they count their own steps."""

from contextlib import closing
from functools import partial
from typing import NamedTuple

from distsgd.core.elastic.seats import living
from distsgd.core.elastic.timing import TIMEOUT_S
from distsgd.core.environment import env
from distsgd.core.joined import Joined
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.places import store_at
from distsgd.core.meeting.store import Store, as_json, get_json, patiently
from distsgd.core.script_process import training_number
from distsgd.errors import require
from distsgd.own_loop.ranks.watch import log

QUIET_S = 5.0
REMIND_S = 300.0


class Shape(NamedTuple):
    """How a script takes its steps on one machine."""

    length: int | None  # of one process's loader
    batch_size: int
    accumulation: int
    processes: int

    @property
    def samples(self) -> int:
        return self.batch_size * self.accumulation * self.processes

    def __str__(self) -> str:
        factors = f"batch size {self.batch_size} x accumulation {self.accumulation} x processes {self.processes}"
        return f"{self.samples:,} samples ({factors})"

    def length_with(self, accumulation: int) -> int | None:
        """Return the length of a loader that gives as many steps with another accumulation."""
        return self.length and -(-self.length * accumulation // self.accumulation)


_SEEN: dict[int, dict[Shape, int]] = {}  # by training, numbered. A script may prepare one loader, and use another


def agreed_shape(own: Shape, launcher: Joined) -> Shape:
    """Return the run's shape. This machine must have the same script settings, or the same samples in a step."""
    with closing(store_at(launcher.place, "PLACE")) as store:
        if isinstance(store, Client):
            store.is_here = launcher.serves
        shape = patiently(store, partial(_stored, store, own, launcher), launcher.settings.get("timeout_s", TIMEOUT_S))
    fits = shape.samples in (own.samples, own._replace(processes=shape.processes).samples)
    problem = f"a step of {launcher.place} has {shape}, but this script's has {own}"
    require(fits, "batch size", own.batch_size, problem, "change the accumulation so that the totals agree")
    return shape._replace(length=own.length) if shape[1:] == own[1:] else shape


def _stored(store: Store, own: Shape, launcher: Joined) -> Shape:
    training = training_number(launcher)
    seen = _SEEN.setdefault(training, {})
    key = f"lengths-{training}/step-{seen.setdefault(own, len(seen))}"
    say_at_s = env.now() + QUIET_S
    while not (found := get_json(store, key)):
        if launcher.rank == 0 or 0 not in living(store, is_quick=True):
            store.create(key, as_json(own._asdict()))
            continue
        if env.now() > say_at_s:
            say_at_s += REMIND_S
            log.warning("distsgd: waits for the script of machine 0, to learn the size of its steps")
        env.sleep(max(0.2, store.poll_s))
    return Shape(**found)
