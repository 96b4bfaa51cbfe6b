"""Notices an added machine whose weights move away from the first one's, before its gradient can do harm.

It clips in another way, for example, or edits its weights. All members get the same answers.
"""

from collections.abc import Collection

import torch

from distsgd.own_loop.mean_model.comparing import ROUNDING
from distsgd.own_loop.script.flat_model import reshard
from distsgd.own_loop.stepper import Stepper
from distsgd.split_batch.checks.checking import are_near
from distsgd.split_batch.checks.probes import some_weights

NARROW_STEPS = 8  # the rounding steps of a type such as bfloat16 by which weights may differ
CALM_STEPS = 100  # a machine that drifts again sooner is refused
AGAIN = "moves its weights in another way than the first machine's, as with other clipping, decay or edits"


class Drift:
    """A few weights of each member, from the last poll."""

    def __init__(self, stepper: Stepper) -> None:
        self.stepper = stepper
        narrowest = max(torch.finfo(each.dtype).eps for each in stepper.flat.parameters)
        self._tolerance = max(ROUNDING, NARROW_STEPS * narrowest)
        self._drifted: set[int] = set()
        self._last_step: int | None = None  # at which this machine has drifted

    def sample(self) -> list[float]:
        reshard(self.stepper.flat.model)
        return some_weights(self.stepper.flat.parameters)

    def note(self, samples: dict[int, list[float]]) -> None:
        first = samples[min(samples)]
        tolerance = self._tolerance
        is_sound = are_near(first, first, tolerance)  # NaN is not
        self._drifted = {rank for rank, each in samples.items() if is_sound and not are_near(each, first, tolerance)}

    def are_equal(self, ranks: Collection[str]) -> bool:
        return self._drifted.isdisjoint(map(int, ranks))

    def problems(self) -> dict[int, str]:
        """Return the ranks that must leave, each with why it is refused. If that is empty, it only joins again."""
        worker = self.stepper.worker
        method = self.stepper.method
        found = dict.fromkeys(self._drifted if method.keeps_workers_equal or method.steps_ahead else (), "")
        if worker.rank in found:
            found[worker.rank] = self.own_problem()
        return found

    def own_problem(self) -> str:
        """Note that this machine has drifted."""
        step = self.stepper.worker.step
        is_again = self._last_step is not None and step - self._last_step < CALM_STEPS
        self._last_step = step
        return AGAIN * is_again
