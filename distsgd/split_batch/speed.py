"""Measures how fast this machine computes."""

from collections import deque
from statistics import median_low

from distsgd.own_loop.worker import LoopWorker

RECENT = 15  # measurements. Their median evens out the samples' lengths, and passes over a slow first step
FEW = 3
JUMP = 1.6  # if the last two both differ so much from it, the earlier ones no longer count


class Speed:
    """One machine's seconds per sample and process. They are 0 while they are unknown."""

    def __init__(self) -> None:
        self.round_steps = 1  # a loader's workers deliver so many batches at once, so one measurement is their mean
        self.reading_s = 0.0  # that they need for a sample
        self.forget()

    def forget(self) -> None:
        self._recent: deque[float] = deque(maxlen=RECENT)
        self._round: list[float] = []
        self.timed_steps = 0
        self._is_cut = False
        self._is_trial = False
        self._before_cutting_s = 0.0
        self._penalty = 1.0  # of cut batches

    @property
    def is_settled(self) -> bool:
        return len(self._recent) >= 2

    @property
    def has_worked(self) -> bool:
        """Whether it has measured steps. Passes that train nothing leave out the time for reading."""
        return bool(self._recent) and not self._is_trial

    @property
    def whole_s(self) -> float:
        whole_s = median_low(self._recent or [0.0]) / (self._penalty if self._is_cut else 1)
        return whole_s and max(min(whole_s, self._before_cutting_s or whole_s), self.reading_s)

    @property
    def cut_s(self) -> float:
        return self.whole_s * self._penalty

    def note(self, sample_s: float, is_cut: bool, is_trial: bool = False, is_unusual: bool = False) -> None:
        """A step that `is_unusual`, such as the first of its size, only counts while nothing else is known."""
        if is_cut != self._is_cut or is_trial != self._is_trial:
            self._before_cutting_s = self.whole_s if is_cut and not (self._is_cut or is_trial) else 0.0
            self._is_cut = is_cut
            self._is_trial = is_trial
            self._recent.clear()
            self._round = []
        self.timed_steps += 1
        if is_trial or not self._recent:
            self._measure(sample_s)
        elif not is_unusual:
            self._round.append(sample_s)
        if len(self._round) >= self.round_steps:
            self._measure(sum(self._round) / len(self._round))
            self._round = []

    def _measure(self, sample_s: float) -> None:
        self._recent.append(max(sample_s, self.reading_s, 1e-9))
        last = [*self._recent][-2:]
        usual_s = median_low(self._recent)
        if min(last) > JUMP * usual_s or JUMP * max(last) < usual_s:
            self._recent = deque(last, maxlen=RECENT)
        if self._before_cutting_s and len(self._recent) == FEW:
            self._penalty = max(1.0, min(self._recent) / self._before_cutting_s)
            self._before_cutting_s = 0.0


class Timer:
    """The time that a worker computes from now until the last `stop`. It never waits for a GPU."""

    def __init__(self, worker: LoopWorker) -> None:
        self._worker = worker
        self._readings: list[float] = []
        self._count = 0
        self.stop()

    def stop(self) -> None:
        breakdown = self._worker.breakdown
        self._count += 1
        self._worker.clock.when_reached(lambda now_s: self._readings.append(now_s - breakdown.wait_s))

    @property
    def seconds(self) -> float | None:
        """None until the GPU has got there."""
        self._worker.clock.look()
        return self._readings[-1] - self._readings[0] if len(self._readings) == self._count else None


def busy_s(worker: LoopWorker) -> float:
    """Read a clock that stands while the worker waits for others."""
    return worker.clock.now() - worker.breakdown.wait_s
