"""Decides after which step a run saves for `checkpoint_every_s`. No process sends anything in an ordinary step."""

import math
import threading
import time
from collections.abc import Callable
from typing import Any

import torch.distributed as dist

from distsgd.core.elastic.membership import Membership
from distsgd.core.real.last_step import LastStep

SAVES = "saves"  # in a worker's notes
GROWTH = 4  # a `Forecast` looks at most so many times as far ahead as it has measured


class Timer:
    """The wall time until this process wants its next checkpoint. Without an interval, it never does."""

    def __init__(self, every_s: float | None) -> None:
        self.every_s = every_s or math.inf
        self.restart()

    def restart(self) -> None:
        self._due_s = time.monotonic() + self.every_s

    @property
    def left_s(self) -> float:
        return self._due_s - time.monotonic()

    @property
    def is_due(self) -> bool:
        return self.left_s <= 0


class _Alarm:
    """A timer in the form of a signal."""

    def __init__(self, timer: Timer) -> None:
        self.timer = timer
        self.number: int | None = 0
        self.cancelled = threading.Event()

    def wait(self, timeout_s: float | None = None) -> bool:
        self.cancelled.wait(min(self.timer.left_s, timeout_s or math.inf))
        return self.timer.is_due


class Appointments:
    """The steps after which a process group saves. Its threads agree on each of them as they do after a signal."""

    def __init__(self, timer: Timer, store: Any, step: Callable[[], int]) -> None:
        self.store = store
        self.step = step
        self._alarm = _Alarm(timer)
        self._count = 0
        self.make_next()

    def make_next(self) -> None:
        """Begin to wait for the timer again, once an appointment was due."""
        self._count += 1
        store = dist.PrefixStore(f"checkpoint {self._count}", self.store)  # type: ignore[attr-defined]
        self._halt = LastStep(store, dist.get_rank(), dist.get_world_size(), self.step, self._alarm)

    def is_due(self) -> bool:
        return self._halt.is_at(self.step())

    def close(self) -> None:
        self._alarm.cancelled.set()
        self._halt.close()


class Forecast:
    """The steps after which workers without a store save together. They compare clocks when the time should be up.

    `of_first` returns the first process's number in all processes.
    """

    def __init__(self, timer: Timer, step: int, of_first: Callable[[int], int]) -> None:
        self.timer = timer
        self.of_first = of_first
        self._first_step = step
        self._first_s = time.monotonic()
        self._next_look = step + 1

    def is_due(self, step: int) -> bool:
        if step < self._next_look:
            return False
        ratio = min(GROWTH, self.timer.left_s / (time.monotonic() - self._first_s))
        steps_left = self.of_first(math.ceil(ratio * (step - self._first_step)))
        self._next_look = step + steps_left
        return steps_left <= 0


def anyone_saves(membership: Membership, wants_to: bool) -> bool:
    """Say in the heartbeats whether this worker wants to save for all, and return whether any member does.

    The others must then check their weights too, because that worker compares its own with them first.
    """
    if wants_to != membership.notes.get(SAVES, False):
        membership.note(SAVES, wants_to)
        membership.beat_now.set()
    others = {*membership.view.members.values()} - {membership.name}
    return wants_to or any(membership.notes_of(name).get(SAVES) for name in others)
