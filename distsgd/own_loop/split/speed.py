"""Measures how fast this machine computes, and how long it waits."""

from collections import deque
from statistics import median_low

from distsgd.own_loop.worker import LoopWorker

RECENT = 15  # measurements. Their median evens out the samples' lengths, and passes over a slow first step
FEW = 3
JUMP = 1.6  # if the last two both differ so much from it, the earlier ones no longer count


class Speed:
    """One machine's seconds per sample and process. They are 0 while they are unknown."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        self._recent: deque[float] = deque(maxlen=RECENT)
        self.timed_steps = 0
        self._is_cut = False
        self._before_cutting_s = 0.0
        self._penalty = 1.0  # of cut batches

    @property
    def is_settled(self) -> bool:
        return len(self._recent) >= 2

    @property
    def whole_s(self) -> float:
        return median_low(self._recent or [0.0]) / (self._penalty if self._is_cut else 1)

    @property
    def cut_s(self) -> float:
        return self.whole_s * self._penalty

    def note(self, sample_s: float, is_cut: bool) -> None:
        if is_cut != self._is_cut:
            self._before_cutting_s = self.whole_s if is_cut and self.is_settled else 0.0
            self._is_cut = is_cut
            self._recent.clear()
        self.timed_steps += 1
        self._recent.append(max(sample_s, 1e-9))
        last = [*self._recent][-2:]
        usual_s = median_low(self._recent)
        if min(last) > JUMP * usual_s or JUMP * max(last) < usual_s:
            self._recent = deque(last, maxlen=RECENT)
        if self._before_cutting_s and len(self._recent) == FEW:
            self._penalty = max(1.0, min(self._recent) / self._before_cutting_s)
            self._before_cutting_s = 0.0


def busy_s(worker: LoopWorker) -> float:
    """Read a clock that stands while the worker waits for others."""
    return worker.clock.now() - worker.breakdown.wait_s
