"""The steps after which a run is evaluated."""

import math
from dataclasses import dataclass
from typing import Self


@dataclass(frozen=True)
class EvaluationSteps:
    """The steps nearest to the multiples of `interval`. In one step, each worker takes one mini-batch."""

    interval: float  # at least 1
    last: int  # the last step is always evaluated

    @classmethod
    def of(cls, every: float, iterations_per_epoch: int, epochs: float) -> Self:
        """Evaluate at intervals of `every` epochs, which may be a fraction."""
        return cls(max(1.0, every * iterations_per_epoch), round(epochs * iterations_per_epoch))

    def at(self, number: int) -> int:
        """Return the step of an evaluation. The first evaluation has number 1."""
        return math.floor(number * self.interval + 0.5)

    def until(self, step: int) -> int:
        """Count the evaluations up to and including this step."""
        number = math.floor((step + 0.5) / self.interval)
        return number if self.at(number) <= step else number - 1

    def before(self, step: int) -> int:
        """Return the step of the previous evaluation, or 0 if there is none."""
        return self.at(self.until(step - 1))

    def after(self, step: int) -> int:
        """Return the step of the next evaluation."""
        return min(self.at(self.until(step) + 1), self.last)

    def is_passed(self, before: int, step: int) -> bool:
        """Return whether an update from one step to another has reached an evaluation other than the last.

        An update with several mini-batches may go beyond it, and is evaluated where it ends.
        """
        return self.after(before) <= step < self.last

    def is_reached(self, step: int) -> bool:
        """Return whether an evaluation is due at this step, or the run has gone beyond its last."""
        return self.after(step - 1) <= step

    def is_due(self, step: int) -> bool:
        return self.after(step - 1) == step
