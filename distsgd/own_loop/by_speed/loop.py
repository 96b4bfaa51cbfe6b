"""What `algorithms.pace` sees of a user's loop: its time, and the steps that no worker may skip."""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import torch
import torch.distributed as dist

from distsgd.algorithms.pace import Loop
from distsgd.algorithms.worker import Vector, Worker
from distsgd.core.clock import TimeBreakdown, TrainingClock

ROUND_NUMBER = 50  # scripts tend to evaluate and save at its multiples


class CommonSteps:
    """The steps that all workers take, so that a script can evaluate, save or stop there.

    `step` or `step + 1` is a multiple of a period or of `ROUND_NUMBER`, or a total that was passed to `steps()`.
    """

    def __init__(self, periods: Sequence[int]) -> None:
        self.intervals, self._totals = sorted({*periods, ROUND_NUMBER}), list[int]()

    def add_total(self, total: int) -> None:
        self._totals.insert(bisect_left(self._totals, total), total)

    def distance(self, step: int) -> int:
        """Return how far it is to the next common step: 0 if this is one."""
        totals = self._totals[bisect_left(self._totals, step) :]
        return max(0, min([-step % each for each in self.intervals] + [each - step for each in totals[:1]]) - 1)

    def __contains__(self, step: int) -> bool:
        return self.distance(step) == 0

    def __str__(self) -> str:
        numbers = " or ".join(map(str, self.intervals))
        return f"where step or step + 1 is a multiple of {numbers}, in the last step, or after the loop"


class Stopwatch:
    """Adds up the time of the loop's body, without waits for messages. `start` and `stop` do not wait for a GPU."""

    def __init__(self, clock: TrainingClock, breakdown: TimeBreakdown) -> None:
        self._clock, self._breakdown, self._seconds = clock, breakdown, 0.0
        self._since_s: float | None = None

    def start(self) -> None:
        self._since_s = self._busy_s()

    def stop(self) -> None:
        if self._since_s is not None:
            self._seconds, self._since_s = self._seconds + self._busy_s() - self._since_s, None

    @contextmanager
    def paused(self) -> Iterator[None]:
        if was_running := self._since_s is not None:
            self._clock.synchronize()
            self.stop()
        try:
            yield
        finally:
            if was_running:
                self._clock.synchronize()
                self.start()

    def read(self) -> float:
        with self.paused():
            return self._seconds

    def _busy_s(self) -> float:
        return self._clock.host_s() - self._breakdown.wait_s


class UsersLoop(Loop):
    """A skipped step has an empty gradient. So the method pauses before it, and sends nothing ahead of the script."""

    def __init__(self, worker: Worker, common: CommonSteps, inside: dist.ProcessGroup | None) -> None:
        self.worker, self.common, self._inside = worker, common, inside
        self.is_skipping = False  # the method waits in a step that the script will not see
        self.may_skip = self._has_restarted = False

    def restart(self) -> None:
        """The method's state may come from another process, whose clock differs."""
        self._has_restarted, self.may_skip, self.is_skipping = True, False, False

    def free_steps(self) -> int:
        return self.common.distance(self.worker.progress) if self.may_skip else 0

    def was_interrupted(self) -> bool:
        has_restarted, self._has_restarted = self._has_restarted, False
        return has_restarted

    def least(self, value: float) -> float:
        if self._inside is None:
            return value
        dist.all_reduce(own := torch.tensor(value, dtype=torch.float64, device="cpu"), dist.ReduceOp.MIN, self._inside)
        return float(own)

    async def skip(self, x: Vector) -> Vector:
        self.is_skipping = True
        nothing = await self.worker.gradient(x)
        self.is_skipping = False
        return self.worker.descend(x, nothing)
