"""Lets a script that uses Accelerate compute only this machine's quota of each step.

Inside `accumulate`, the loader yields only this machine's batches, and we say which one ends the step.
Any other script gets each of its batches, but smaller.
"""

import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from typing import Any

from accelerate import PartialState
from torch import Tensor

from distsgd.core.joined import noting_refusals
from distsgd.core.variables import uses
from distsgd.errors import require, require_shareable
from distsgd.integrations.patching import patched, surround, surround_in_class
from distsgd.integrations.schedule_lengths import stated_length
from distsgd.integrations.script_loop.feeds import SplitBatches
from distsgd.integrations.script_loop.loop import ScriptLoop
from distsgd.integrations.split.passes import Passes
from distsgd.split_batch.exactness import Inexact

BY_BATCH = "moves after each batch, and this machine gets fewer", "step it only if accelerator.sync_gradients"
SEVERAL_BLOCKS = (
    "cannot divide the steps of a script that enters accelerator.accumulate several times for one batch",
    "let the loader yield the small batches, and enter it once for each",
)
CLEARS_EARLY = (
    "the script calls zero_grad() inside accumulate(), before backward(), so only the last batch of a step trains. "
    "Move zero_grad() after step()"
)


class SplitAccelerator:
    """One training's split batch. What is `compared` must be the same on all machines."""

    def __init__(
        self, accelerator: Any, optimizer: Any, loop: ScriptLoop, feed: SplitBatches, schedulers: Sequence[Any]
    ) -> None:
        passes = feed.passes
        self.accelerator = accelerator
        self.passes = passes
        self.schedulers = schedulers
        self.compared: dict[str, object] = {"length of the schedule": [*map(stated_length, schedulers)]}
        self.is_in_backward = False
        self._places: list[int] = []  # of the schedulers, at the last pass
        self._count_before = 0  # Accelerate counts the `accumulate` blocks. This is its count when the pass began,
        self._count_at_backward: int | None = None  # and at the pass's first backward
        self._has_cleared = False  # the step's gradients, before this pass's backward
        self._has_warned = False
        accumulates = accelerator.gradient_accumulation_steps > 1 and uses("accumulate")
        passes.options.is_free = accumulates and accelerator.gradient_state.sync_with_dataloader
        loop.on_batch = partial(setattr, passes.data.loader, "end_of_dataloader")
        if passes.options.is_free:
            feed.on_pass = self._begin_pass
            passes.is_uncounted = lambda: not self._has_entered_block
            surround(optimizer, "zero_grad", self._zero_grad)
        for each in accelerator._schedulers:
            surround(each, "step", self._step_schedule)
        _running().add(self)

    def backward(self, backward: Callable[[Tensor], object], loss: Tensor) -> None:
        passes = self.passes
        if passes.options.is_free and passes.current:
            self._check_block()
        passes.find_partial_values()
        passes.look_at(loss)
        with patched(self, {"is_in_backward": True}):
            passes.backward(backward, loss)
        if passes.options.is_free and self.accelerator.sync_gradients:
            self.accelerator.sync_gradients = passes.is_complete()

    @property
    def _has_entered_block(self) -> bool:
        return bool(self.accelerator.step != self._count_before)

    def _begin_pass(self, ends_step: bool) -> None:
        """A new machine notices a wrong schedule in its trial, so the others train on."""
        self.accelerator.step = self.accelerator.gradient_accumulation_steps - 1 if ends_step else 0
        self._count_before = self.accelerator.step
        self._count_at_backward = None
        self._has_cleared = False
        current = self.passes.current
        places = [each.last_epoch for each in self.schedulers]
        if current and current.number and (current.is_trial or not self.passes.split.is_plain):
            with noting_refusals():
                require(places == self._places, "the schedule", ..., *BY_BATCH)
        self._places = places

    def _zero_grad(self, zero_grad: Callable[..., None], *arguments: Any, **options: Any) -> None:
        """Accelerate only clears the gradients in a step's last block, and until the next block begins."""
        clears = self._has_entered_block and self.accelerator.sync_gradients
        self._has_cleared |= clears and self._count_at_backward is None
        zero_grad(*arguments, **options)

    def _check_block(self) -> None:
        """A split batch assumes that each batch has one `accumulate` block, and that their gradients add up."""
        passes = self.passes
        with noting_refusals():
            require_shareable(
                self._count_at_backward in (None, self.accelerator.step), "--batch", "split", *SEVERAL_BLOCKS
            )
        self._count_at_backward = self.accelerator.step
        if self._has_cleared and passes.split.insists:
            passes.split.keep_alone(CLEARS_EARLY)
        elif self._has_cleared and not self._has_warned:
            passes.participant.say(f"finds that {CLEARS_EARLY}. On several machines, the result is NOT EXACT")
            self._has_warned = True
        if self._has_cleared and passes.split.has_work and not passes.split.is_plain:
            passes.split.note_inexact(Inexact.CLEARED)

    def _step_schedule(self, step: Callable[..., None], *arguments: Any, **options: Any) -> None:
        with as_on_first_machine(self.accelerator, self.passes):
            step(*arguments, **options)


@cache
def _running() -> weakref.WeakSet[SplitAccelerator]:
    """Return the trainings whose losses are also weighted if the script calls `loss.backward()` by itself."""

    def backward(plain: Callable[..., None], loss: Tensor, *arguments: Any, **options: Any) -> None:
        split = next((each for each in _running() if each.passes.is_computing and not each.is_in_backward), None)
        if split is None or loss.grad_fn is None or loss.numel() != 1:
            plain(loss, *arguments, **options)
        else:
            split.backward(lambda weighted: plain(weighted, *arguments, **options), loss)

    surround_in_class(Tensor, "backward", backward)
    return weakref.WeakSet()


@contextmanager
def as_on_first_machine(accelerator: Any, passes: Passes | None) -> Iterator[None]:
    """Accelerate steps a schedule once for each process."""
    count = (
        {"num_processes": passes.shape.processes} if passes and passes.shape.processes != passes.own.processes else {}
    )
    with patched(PartialState(), count), patched(accelerator.state, count):
        yield
