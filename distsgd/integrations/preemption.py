"""Lets all ranks stop after the same step, although each hears of a preemption at another time, or not at all.

A step sends nothing. A thread in each rank asks the process group's store whether any rank wants to stop. Each then
offers the next step that it will end, and the latest offer wins. The thread also answers while its rank waits for a
mean, which may need the other ranks to take more steps first.
"""

import contextlib
import threading
from collections.abc import Callable
from typing import Any

from distsgd.core.network.streams import in_background

POLL_S = 0.25
WANTED = "a rank wants to stop"


class LastStep:
    """All ranks create one. `step` is the number of steps that have ended."""

    def __init__(self, store: Any, rank: int, ranks: int, step: int, is_wanted: Callable[[], bool]) -> None:
        self._store, self._rank, self._step, self._is_wanted = store, rank, step, is_wanted
        self._offers = [f"the last step, offered by {each}" for each in range(ranks)]
        self._agreed: int | None = None
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._thread = in_background(self._agree, name="distsgd preemption")

    def is_reached(self, step: int) -> bool:
        """Call this at the end of each step. It only waits while the ranks are agreeing."""
        with self._lock:
            self._step = step
            return step == self._agreed

    def close(self) -> None:
        self._closed.set()
        if threading.current_thread() is not self._thread:  # the garbage collector may call this in any thread
            self._thread.join()

    def _agree(self) -> None:
        with contextlib.suppress(RuntimeError):  # the process that holds the store has ended
            if not self._wait(lambda: self._is_wanted() or self._store.check([WANTED])):
                return
            self._store.set(WANTED, "")
            with self._lock:
                self._store.set(self._offers[self._rank], str(self._step + 1))
                if self._wait(lambda: self._store.check(self._offers), self._store.timeout.total_seconds()):
                    self._agreed = max(map(int, self._store.multi_get(self._offers)))

    def _wait(self, holds: Callable[[], bool], most_s: float = float("inf")) -> bool:
        while not holds():
            if (most_s := most_s - POLL_S) < 0 or self._closed.wait(POLL_S):
                return False
        return True
