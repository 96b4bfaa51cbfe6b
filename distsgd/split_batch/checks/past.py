"""Compares the losses of a continued training with those before its checkpoint, to notice other data or labels."""

import statistics
from collections import deque
from collections.abc import Callable

RECENT = 32  # steps
FEWEST = 8
COMPARED = 4  # steps after the checkpoint
JUMPS = (
    "finds that THE LOSS HAS JUMPED since the checkpoint: from between %.4g and %.4g to between %.4g and %.4g. "
    "Check that the script, its data and the numbers of its labels are the same as before"
)


class Past:
    """The losses of the last steps. Each is only read when it is needed, because that waits for a GPU."""

    def __init__(self, say: Callable[[str], None]) -> None:
        self._say = say
        self._recent: deque[Callable[[], float]] = deque(maxlen=RECENT)
        self._before: list[float] = []  # the checkpoint

    def losses(self) -> list[float]:
        return [each() for each in self._recent]

    def continue_from(self, losses: list[float]) -> None:
        self._recent.clear()
        self._before = losses if len(losses) >= FEWEST else []

    def note(self, loss: Callable[[], float]) -> None:
        self._recent.append(loss)
        if not self._before or len(self._recent) < COMPARED:
            return
        before = self._before[-FEWEST:]
        self._before = []
        now = self.losses()
        spread = max(before) - min(before)
        if not min(before) - 2 * spread <= statistics.median(now) <= max(before) + spread:
            self._say(JUMPS % (min(before), max(before), min(now), max(now)))
