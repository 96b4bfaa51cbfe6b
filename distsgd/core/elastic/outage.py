"""Notices when the meeting place is full, slow or away, and says so once."""

from distsgd.core.elastic import timing
from distsgd.core.elastic.settings import PeerSettings
from distsgd.core.environment import env

NO_ANSWER = "it does not answer"


class Outage:
    def __init__(self, settings: PeerSettings) -> None:
        self.settings = settings
        self.problem: str | None = None
        self._begun_s = self._waited_s = self._quiet_until_s = 0.0
        self._is_reported, self._ended_s = False, float("-inf")

    @property
    def seconds(self) -> float:
        """How long the current outage has lasted, or 0."""
        return env.now() - self._begun_s if self.problem else 0.0

    def was_within(self, seconds: float) -> bool:
        """A place that is always slow does not count."""
        return self._is_reported and (self.problem is not None or env.now() - self._ended_s < seconds)

    def tick(self, seconds: float) -> None:
        """Count time without an answer. A clock would also count the time in which this process was frozen."""
        self._waited_s += seconds
        if self._waited_s > max(self.settings.detection_s / 2, 2 + 2 * self.settings.rendezvous.store.poll_s):
            self.begin(NO_ANSWER)

    def begin(self, why: str) -> None:
        if self.problem is None:
            self._begun_s = env.now()
            self.problem = f"cannot use the meeting place {self.settings.rendezvous} ({why})"
            self._is_reported = why != NO_ANSWER or self._begun_s >= self._quiet_until_s
            if self._is_reported:
                self._quiet_until_s = self._begun_s + timing.REPEAT_S
                self.settings.say_soon(f"{self.problem}, and keeps trying. Directly connected workers train on")

    def end(self) -> None:
        if self.problem is not None and self._is_reported:
            self.settings.say_soon(f"can use the meeting place again, after {self.seconds:.0f} s")
        if self.problem is not None:
            self._ended_s = env.now()
        self.problem, self._waited_s = None, 0.0
