"""Limits the time for which a script waits for the other members."""

import math
from collections.abc import Callable


class Patience:
    """The seconds that are left, and what happens after them. It reads no clock.

    A sum that waits in the background does not count, as long as the script computes.
    """

    def __init__(self, seconds: float = math.inf, give_up: Callable[[], None] = lambda: None) -> None:
        self.give_up = give_up
        self._seconds = seconds
        self._waited_s = 0.0
        self._since_s: float | None = None  # while the script waits

    def begin_wait(self, now_s: float) -> None:
        self._since_s = now_s

    def end_wait(self, now_s: float) -> None:
        self._waited_s = self.waited_s(now_s)
        self._since_s = None

    def waited_s(self, now_s: float) -> float:
        return self._waited_s + (0.0 if self._since_s is None else now_s - self._since_s)

    def left_s(self, now_s: float) -> float:
        return math.inf if self._since_s is None else self._seconds - self.waited_s(now_s)

    def end(self) -> None:
        self._seconds = math.inf
        self.give_up()
