"""Counts what failures have cost a run."""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Missed:
    steps: int = 0  # the steps of single workers that never reached the model
    time_s: float = 0.0  # waiting for workers that had failed, or were catching up
    counted_until: int = 0  # the step of the last meeting
    absences: list[list[int]] = field(default_factory=list)  # [rank, the step before its first lost one, its last]

    def count(self, step: int, absent: Collection[int]) -> None:
        """Note a meeting. The steps since the last one are lost for those who are absent."""
        if step <= self.counted_until:
            return
        for rank in absent:
            self.steps += step - self.counted_until
            latest = next((each for each in reversed(self.absences) if each[0] == rank), None)
            if latest is not None and latest[2] == self.counted_until:
                latest[2] = step
            else:
                self.absences.append([rank, self.counted_until, step])
        self.counted_until = step

    def summary(self, workers: int) -> dict[str, Any]:
        share = 1 - self.steps / (workers * max(1, self.counted_until))
        return {"present_share": share, "steps_lost": self.steps, "time_lost_s": self.time_s}
