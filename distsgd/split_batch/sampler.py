"""Splits the steps of a user's own loop through `optimizer.sampler()`.

That loop takes one batch after the other, and its loader may have read ahead. So where a batch is out of date, or a
machine has failed, `steps()` yields a step's number again, and only the last `step()` with that number counts.
"""

import itertools
from collections import deque
from collections.abc import Iterator

from torch import Tensor

from distsgd.errors import LoopError, require
from distsgd.own_loop.data.sampler import SharedSampler
from distsgd.own_loop.stepper import Stepper
from distsgd.split_batch.messages import GROW
from distsgd.split_batch.options import Cutting, Loss, StepOptions
from distsgd.split_batch.polling import poll
from distsgd.split_batch.quotas import Batch
from distsgd.split_batch.shape import Shape
from distsgd.split_batch.split import Split

NOT_READ = f"with a split batch, each step must take its batches from the loader of sampler(); or {GROW}"


def terms_of(shape: Shape, own: Shape, is_sharded: bool) -> StepOptions:
    problem = "cannot weight the gradients of FSDP2 in a loop of your own"
    require(not is_sharded, "--batch", "split", problem, GROW)
    shapes = [each._replace(batch_size=each.batch_size * each.accumulation, accumulation=1) for each in (shape, own)]
    return StepOptions(
        shape=shapes[0],
        own=shapes[1],
        is_free=False,
        cutting=Cutting(Loss.MEAN),
        may_be_led=False,
        grain=own.accumulation,
    )


class SplitSampling:
    """The source of a sampler's batches. To the `Split`, all that one process accumulates is one batch."""

    def __init__(self, split: Split, stepper: Stepper, sampler: SharedSampler) -> None:
        self.split = split
        self.stepper = stepper
        self.sampler = sampler
        self._ahead: deque[Batch] = deque()  # what the loader has got, and the loop has not used
        self._coming: Iterator[Batch] | None = None
        self._changes = 0
        self._weight = 1.0
        for each in stepper.flat.parameters:
            stepper.on_close.callback(each.register_hook(self._weighted).remove)

    def batches(self) -> Iterator[Batch]:
        self._coming = itertools.chain([*self._ahead], self._coming or self._forecast())
        self._ahead.clear()
        while True:
            self._ahead.append(batch := next(self._coming))
            size = len(batch) // self.split.options.grain
            yield from (batch[start : start + size] for start in range(0, len(batch), size))

    def offer(self, step: int) -> Iterator[int]:
        """Yield the step's number until it is taken, unless this machine gets no work."""
        split = self.split
        if not split.begin_step():
            return
        while True:
            for _ in range(self._outdated()):
                with split.in_vain():
                    yield from self._once(step)
            [self._weight] = split.weights(split.share(self.sampler.step_of_script(step)))
            yield from self._once(step)
            if not split.must_repeat():
                return

    def _once(self, step: int) -> Iterator[int]:
        try:
            yield step
        finally:
            self._weight = 1.0
        if not self._ahead:
            raise LoopError(NOT_READ)
        self._ahead.popleft()

    def _outdated(self) -> int:
        """Return the steps that use up what the loaders have read in vain. All machines take equally many."""
        if self._changes == self.split.dealer.changes:
            return 0
        self._changes = self.split.dealer.changes
        self._coming = self._forecast()
        is_wrong = [*self._ahead] != [*itertools.islice(self._coming, len(self._ahead))]
        assert self.stepper.reduction.transport is not None
        rows = poll(self.stepper, self.stepper.reduction.transport.local.largest(is_wrong, len(self._ahead)))
        if not any(is_wrong for is_wrong, _ in rows.values()):
            return 0
        steps = int(max(ahead for _, ahead in rows.values()))
        self._coming = itertools.chain([next(self._forecast())] * (steps - len(self._ahead)), self._forecast())
        return steps

    def _forecast(self) -> Iterator[Batch]:
        return self.split.forecast(map(self.sampler.step_of_script, itertools.count(self.stepper.worker.step)))

    def _weighted(self, gradient: Tensor) -> Tensor | None:
        return None if self._weight == 1 or gradient is None else gradient * self._weight
