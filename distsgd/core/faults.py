"""What an elastic worker remembers of its NaN or absurd values, from one life to the next."""

from dataclasses import dataclass, field

from distsgd.core.elastic import timing
from distsgd.core.environment import env


@dataclass
class Faults:
    is_spoiled: bool = False  # its state must reach no other worker and no checkpoint
    returns_s: float = 0.0  # by `env.now`
    next_pause_s: float = 0.0
    overflows: int = 0  # steps in a row in which its scaled gradient was not finite, and another's was
    may_clip: bool = field(default=False, kw_only=True)  # its script clips the mean gradient, or no step has shown yet

    def count(self, had_recovered: bool) -> float:
        """Note a fault, and return how long to stay away. That doubles each time, because all wait for a handover."""
        pause_s = 0.0 if had_recovered else self.next_pause_s
        self.is_spoiled, self.returns_s = True, env.now() + pause_s
        self.next_pause_s = min(timing.LONGEST_PAUSE_S, 2 * pause_s or timing.FIRST_PAUSE_S)
        return pause_s
