"""Tells the user if the job would end sooner without the first machine, which alone evaluates and saves."""

from collections.abc import Callable, Sequence

from distsgd.split_batch.quotas import Machine

LEAST_STEPS = 20
LEAST_S = 30.0
LEAST_GAIN = 1.15
HAND_OVER = (
    "is {:.1f} times slower than machine {}, and spends {:.0%} of the time between its steps. "
    "If that machine took over, the rest would take about {:.0%} as long. To hand the job over, press Ctrl-C here"
)


class HandoverAdvice:
    """The first machine's time inside and between the steps that it shares. It reads no clock."""

    def __init__(self, say: Callable[[str], None]) -> None:
        self._say = say
        self._inside_s = self._between_s = 0.0
        self._steps = 0
        self._begun_s = 0.0
        self._ended_s: float | None = None
        self._has_said = False

    def begin_step(self, now_s: float, machines: Sequence[Machine]) -> None:
        """The `machines` have shared the last one."""
        if self._ended_s is not None and len(machines) > 1:
            self._inside_s += self._ended_s - self._begun_s
            self._between_s += now_s - self._ended_s
            self._steps += 1
            self._advise(machines)
        self._begun_s = now_s
        self._ended_s = None

    def end_step(self, now_s: float) -> None:
        self._ended_s = now_s

    def _advise(self, machines: Sequence[Machine]) -> None:
        first, *added = machines
        heir = added[0]
        total_s = self._inside_s + self._between_s
        slower = heir.speed / first.speed
        later_s = self._inside_s * (1 + first.speed / sum(each.speed for each in added)) + self._between_s / slower
        if self._steps >= LEAST_STEPS and total_s > max(LEAST_S, LEAST_GAIN * later_s) and not self._has_said:
            self._has_said = True
            self._say(HAND_OVER.format(slower, heir.rank, self._between_s / total_s, later_s / total_s))
