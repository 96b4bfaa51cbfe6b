"""Measures the wall time of training, and the parts of it spent waiting."""

import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import torch

from distsgd.algorithms.devices import is_accelerator
from distsgd.core.suspension import LEAST_S, SUSPENSIONS


@dataclass
class TimeBreakdown:
    """Counts waiting time, payload bytes sent and the staleness of merged messages. All other time is computing."""

    wait_s: float = 0.0
    data_s: float = 0.0
    bytes_sent: int = 0
    staleness: Counter[int] = field(default_factory=Counter)
    lock: threading.Lock = field(default_factory=threading.Lock, repr=False, compare=False)

    def state(self) -> dict[str, Any]:
        staleness = dict(self.staleness)
        return {"wait_s": self.wait_s, "data_s": self.data_s, "bytes_sent": self.bytes_sent, "staleness": staleness}

    def load(self, saved: dict[str, Any]) -> None:
        self.wait_s, self.data_s, self.bytes_sent = saved["wait_s"], saved["data_s"], saved["bytes_sent"]
        self.staleness = Counter(saved["staleness"])

    def count_sent(self, nbytes: int) -> None:
        """Count bytes that were sent, from any thread."""
        with self.lock:
            self.bytes_sent += nbytes


class TrainingClock:
    """Counts seconds of training. It leaves out evaluations, checkpoints and the time that a process was suspended.

    `synchronize` waits for the device before the clock is read. All times are divided by `slower` (`launcher.slower`),
    the factor by which an emulated run is slowed down.
    """

    waits_for_gpu = False  # whether `now` is too slow to call in every step

    def __init__(self, synchronize: Callable[[], None] | None = None, slower: float = 1.0) -> None:
        self.synchronize, self.slower = synchronize or (lambda: None), slower
        self.start_s = SUSPENSIONS.awake_s()
        self.stands = False
        self.stopped_s = 0.0  # the time at which the clock was paused
        self.others_s = 0.0  # time spent waiting for suspended processes

    def restart(self, at_s: float = 0.0) -> None:
        self.synchronize()
        self.start_s = SUSPENSIONS.awake_s() - at_s * self.slower

    def now(self) -> float:
        self.synchronize()
        return self.host_s()

    def host_s(self) -> float:
        """Like `now`, but without waiting for the device."""
        return (SUSPENSIONS.awake_s() - self.start_s) / self.slower

    def mark(self) -> Any:
        """Return the start of a wait, for `count_wait` or `count_data`."""
        return self.now()

    def count_wait(self, split: TimeBreakdown, since: Any) -> None:
        """Count the time since a `mark` as waiting for messages. It is in the split after the next `now`."""
        split.wait_s += self.waited_s(self.now() - since)

    def count_data(self, split: TimeBreakdown, since: Any) -> None:
        """Count the time since a `mark` as waiting for data."""
        split.data_s += self.now() - since

    def when_reached(self, note: Callable[[float], None]) -> None:
        """Give `note` the time at which the device has done its work so far. The waits until then are counted first."""
        note(self.now())

    def look(self) -> None:
        """Count what the device has finished, without waiting for it."""

    @property
    def suspended_s(self) -> float:
        """The seconds left out because this process, or one that it waited for, was suspended."""
        return SUSPENSIONS.own_s + self.others_s

    def waited_s(self, seconds: float) -> float:
        """Return how much of a wait counts as training time. Call this right after waiting for `seconds`.

        If the wait took 60 s and another process was suspended for 58 of them, return 2 and set the clock back by 58.
        """
        passed_s = seconds * self.slower
        if passed_s > LEAST_S:
            stopped_s = min(passed_s, SUSPENSIONS.of_others_s(passed_s))
            self.start_s += stopped_s
            self.others_s += stopped_s
            seconds -= stopped_s / self.slower
        return seconds

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.stopped_s = self.now()
        self.stands = True
        yield
        self.restart(self.stopped_s)
        self.stands = False


class Moment(NamedTuple):
    event: Any  # a CUDA event
    uncounted_s: float  # grows while the training clock stands or the process is suspended


class GpuClock(TrainingClock):
    """Times waits with CUDA events, so that the host can launch kernels ahead of the GPU.

    A wait is the time between two events, during which the GPU computes nothing. Only `now` blocks the host. It waits
    for the compute stream alone, so messages stay in flight.
    """

    waits_for_gpu = True

    def __init__(self, device: torch.device, slower: float = 1.0) -> None:
        super().__init__(self._catch_up, slower)
        self.device, self._lock = device, threading.Lock()
        self._spans: deque[tuple[Callable[[float], None], Moment, Moment]] = deque()  # each gets its seconds
        self._reached: Moment | None = None  # the last of `when_reached`
        self._reached_s = 0.0

    def mark(self) -> Moment:
        uncounted_s = -self.host_s() * self.slower + time.perf_counter()
        event = torch.cuda.Event(enable_timing=True)
        event.record(torch.cuda.current_stream(self.device))
        return Moment(event, uncounted_s)

    def count_wait(self, split: TimeBreakdown, since: Moment) -> None:
        def count(seconds: float) -> None:
            split.wait_s += self.waited_s(seconds)

        self._measure(count, since, self.mark())

    def count_data(self, split: TimeBreakdown, since: Moment) -> None:
        def count(seconds: float) -> None:
            split.data_s += seconds

        self._measure(count, since, self.mark())

    def when_reached(self, note: Callable[[float], None]) -> None:
        """Only the differences between these times mean something."""

        def count(seconds: float) -> None:
            self._reached_s += seconds
            note(self._reached_s)

        end = self.mark()
        start = self._reached or end
        self._reached = end
        self._measure(count, start, end)

    def _measure(self, count: Callable[[float], None], start: Moment, end: Moment) -> None:
        self._spans.append((count, start, end))
        self.look()

    def _catch_up(self) -> None:
        torch.cuda.current_stream(self.device).synchronize()
        self.look()

    def look(self) -> None:
        with self._lock:
            while self._spans and self._spans[0][2].event.query():
                count, start, end = self._spans.popleft()
                passed_s = start.event.elapsed_time(end.event) / 1000 - (end.uncounted_s - start.uncounted_s)
                count(max(0.0, passed_s) / self.slower)


def clock_for(device: torch.device, slower: float = 1.0) -> TrainingClock:
    if device.type == "cuda":
        return GpuClock(device, slower)
    return TrainingClock(partial(torch.accelerator.synchronize, device) if is_accelerator(device) else None, slower)
