"""Tells the owner of a job which members hang. They send heartbeats, but it waits for them far longer than usual."""

from collections import Counter, deque
from collections.abc import Mapping
from typing import Any

from distsgd.core.elastic import timing
from distsgd.core.elastic.activity import Activity

RECENT_STEPS = 64
STOOD_STILL = "stood still"


class Hanging:
    """The owner's account of its waits. It reads no clock."""

    def __init__(self, detection_s: float) -> None:
        self.least_s = timing.HANGS_AFTER * detection_s
        self.left_out = Counter[int]()  # by rank. Each time doubles the patience, since a machine may only be slow
        self._steps_s: deque[float] = deque(maxlen=RECENT_STEPS)  # without this machine's waits
        self._begun_s: float | None = None  # the running step
        self._waited_s = 0.0
        self._seen: dict[int, tuple[object, float]] = {}  # by rank: its progress, and since when

    def begin_step(self, now_s: float) -> None:
        self._steps_s.append(self._busy_s(now_s))
        self._begun_s = now_s
        self._waited_s = 0.0

    def note_wait(self, seconds: float) -> None:
        self._waited_s += seconds

    def found_in(self, statuses: Mapping[int, dict[str, Any]], waited_s: float, now_s: float) -> list[int]:
        """Return the ranks that hang, of those that this machine may have been waiting for."""
        usual_s = max([self._busy_s(now_s) - waited_s, *self._steps_s])
        patience_s = max(self.least_s, timing.SLOWEST_HELP * usual_s)
        self._seen = {rank: each for rank, each in self._seen.items() if rank in statuses}
        found = []
        for rank, status in statuses.items():
            activity = Activity.of(status)
            progress = status["step"], status["pieces"], activity.replayed, activity.uploads and now_s
            if self._seen.get(rank, (None,))[0] != progress:
                self._seen[rank] = progress, now_s
            if min(waited_s, self.still_s(rank, now_s)) > patience_s * 2 ** self.left_out[rank]:
                found.append(rank)
        self.left_out.update(found)
        return found

    def still_s(self, rank: int, now_s: float) -> float:
        return now_s - self._seen[rank][1]

    def _busy_s(self, now_s: float) -> float:
        return 0.0 if self._begun_s is None else now_s - self._begun_s - self._waited_s
