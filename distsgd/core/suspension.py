"""Measures how long processes were suspended (`scontrol suspend`, Ctrl-Z), so that training time can leave it out.

SIGCONT does not say when a suspension began. So the signal thread records a heartbeat ten times a second, and the gap
before a SIGCONT is the suspension. Each process publishes its suspensions in the shared store. The others read them
whenever they have waited long for a message.
"""

import contextlib
import math
import threading
import time
from typing import Any

BEAT_S = 0.1
LEAST_S = 1.0  # a shorter suspension looks like a busy machine, and is ignored

Span = tuple[float, float]  # start and end in Unix time, which all machines share


class Suspensions:
    """The suspensions of this process, and those of the others as far as they are known."""

    def __init__(self) -> None:
        self.own: list[Span] = []
        self.own_s = 0.0
        self.of_all: list[Span] = []
        self.store: Any = None
        self.beat_s = math.inf  # the time of the last beat; infinite before the first
        self.read_s = 0.0  # when the time was last asked for
        self._published = threading.Event()
        self._published.set()

    def share(self, store: Any) -> None:
        """Exchange suspensions with the other processes, through a connection that nothing else uses."""
        self.store = store

    def beat(self, continued: bool) -> None:
        """Record a heartbeat. `continued` says whether SIGCONT has arrived since the last one."""
        now = time.perf_counter()
        stopped_s = now - max(self.beat_s, self.read_s)  # a suspension began shortly after the later of these
        if continued and stopped_s > LEAST_S:
            until = time.time()
            self._published.clear()
            self.own.append((until - stopped_s, until))
            self.own_s += stopped_s
            self.beat_s = now
            with contextlib.suppress(Exception):  # the others may have ended
                if self.store is not None:
                    self.store.set(f"suspension {self.store.add('suspensions', 1)}", f"{until - stopped_s} {until}")
            self._published.set()
        self.beat_s = now

    @property
    def is_late(self) -> bool:
        """Whether a heartbeat is overdue, because this process was just suspended or busy."""
        return time.perf_counter() - self.beat_s > LEAST_S

    def awake_s(self) -> float:
        """Return `time.perf_counter()` minus the time that this process was suspended."""
        while self.is_late:  # the next beat comes within milliseconds
            time.sleep(BEAT_S / 100)
        self.read_s = time.perf_counter()
        return self.read_s - self.own_s

    def make_known(self) -> None:
        """Wait until the last suspension is published. Call this before sending, so that the receiver finds it."""
        if self.is_late or not self._published.is_set():
            self.awake_s()
            self._published.wait(10 * LEAST_S)

    def of_others_s(self, waited_s: float) -> float:
        """Return how many seconds other processes were suspended during the wait that has just ended."""
        if self.store is None:
            return 0.0
        for number in range(len(self.of_all) + 1, self.store.add("suspensions", 0) + 1):
            since, until = map(float, self.store.get(f"suspension {number}").decode().split())
            self.of_all.append((since, until))
        now = time.time()
        since = now - waited_s
        for begun, ended in reversed(self.own):
            since -= ended - begun if ended > since else 0.0
        return covered_s([*self.of_all, *self.own], since, now) - covered_s(self.own, since, now)


def covered_s(spans: list[Span], since: float, until: float) -> float:
    """Return the seconds between `since` and `until` that lie in any of the spans."""
    total = 0.0
    for begun, ended in sorted(spans):
        begun, ended = max(begun, since), min(ended, until)
        if ended > begun:
            total, since = total + ended - begun, ended
    return total


SUSPENSIONS = Suspensions()
