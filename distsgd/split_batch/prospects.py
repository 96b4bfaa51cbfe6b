"""Tells a machine, before it joins, whether it would shorten the training. Nobody waits for this."""

import math
import random
from contextlib import suppress
from typing import Any, NamedTuple

from distsgd.core.environment import env
from distsgd.core.meeting.bucket import Bucket
from distsgd.core.meeting.store import Store
from distsgd.split_batch import quotas
from distsgd.split_batch.messages import SENDS_LESS
from distsgd.split_batch.quotas import Deal, Machine, Step

PROBE_BYTES = 1 << 20
PROBES = 3  # TCP starts slowly


class Figures(NamedTuple):
    """What the members' records say of their training."""

    machines: list[Machine]
    step: Step
    steps_left: int
    state_bytes: int  # for which they wait when a machine joins
    step_bytes: int  # that each step sends, if the method is fixed and sends whole gradients
    why_alone: str = ""

    @classmethod
    def of(cls, row: list[Any]) -> "Figures":
        return cls([*map(Machine._make, row[0])], Step(*row[1]), *row[2:])

    @property
    def step_s(self) -> float:
        return Deal.best(self.machines, self.step).seconds()


def objection(figures: Figures, own: Machine, bytes_per_s: float) -> str | None:
    """Return why this machine should stay away. If it could not time itself, it counts as fast as the fastest."""
    if figures.why_alone:
        return figures.why_alone
    if not own.whole_s:
        fastest = max(figures.machines, key=lambda each: each.speed)
        own = own._replace(whole_s=fastest.whole_s, cut_s=fastest.cut_s)
    machines = [*figures.machines, own]
    if why := quotas.useless(machines, figures.step, min(each.rank for each in machines)).get(own.rank):
        return why
    link = f"its link of about {bytes_per_s / 1.25e5:.3g} Mbit/s"
    together_s = max(Deal.best(machines, figures.step).seconds(), figures.step_bytes / bytes_per_s)
    if together_s > figures.step_s and own.speed < 2 * sum(each.speed for each in figures.machines):
        alone = f"a step takes {figures.step_s:.3g} s without it"
        return f"{link} needs {together_s:.3g} s for a gradient, and {alone}. {SENDS_LESS}"
    saved_s = figures.steps_left * (figures.step_s - min(together_s, quotas.alone_s(machines, figures.step)))
    if (handover_s := figures.state_bytes / bytes_per_s) > saved_s:
        return f"{link} needs {handover_s:.3g} s for the training's state, and it would save only {saved_s:.3g} s"
    return None


def download_rate(store: Store, rank: int, most_bytes: int) -> float:
    """Return the bytes per second from the machine that serves the meeting place. Other places tell nothing."""
    if not store.relays or isinstance(store, Bucket):
        return math.inf

    def seconds(key: str) -> float:
        begun_s = env.now()
        store.get(key)
        return env.now() - begun_s

    key = f"probes/{rank}"
    size = min(PROBE_BYTES, most_bytes)
    with suppress(OSError):
        latency_s = seconds(f"{key}-none")
        store.put(key, random.Random(0).randbytes(size))
        fastest_s = min(seconds(key) for _ in range(PROBES))
        store.delete(key)
        return size / max(fastest_s - latency_s, 1e-9)
    return math.inf
