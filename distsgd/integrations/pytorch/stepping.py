"""Turns a script's calls of `backward` and of its optimizers' `step` into the steps of a participant."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from distsgd.core.torch_shortcuts import version
from distsgd.integrations.pytorch.finding import parameters_of
from distsgd.integrations.pytorch.refusals import NAME_LOADER, NO_LOADER, TOGETHER, refusal
from distsgd.integrations.script_loop.loop import ScriptLoop
from distsgd.integrations.split.passes import Passes
from distsgd.participant.plan import Scaling
from distsgd.split_batch.messages import GROW

NO_BATCH = "takes a step without a new batch from the loader that distsgd divides, or without loss.backward()"


class Accumulation:
    """The backward passes that a step has had so far. Once that number is steady, only the last pass sends anything."""

    def __init__(self) -> None:
        self.recent = [0, 0]
        self.is_irregular = False

    def state_dict(self) -> dict[str, Any]:
        return dict(vars(self))

    def load_state_dict(self, state: dict[str, Any]) -> None:
        vars(self).update(state)

    def note(self, passes: int) -> None:
        self.recent = [self.recent[1], passes]

    def goes_on_after(self, passes: int) -> bool:
        return not self.is_irregular and passes < self.recent[0] == self.recent[1]


class Stepping:
    """The running step. The first of the script's optimizers to be called steps for all."""

    def __init__(self, loop: ScriptLoop, passes: Passes | None, optimizers: Sequence[Optimizer]) -> None:
        self.loop = loop
        self.passes = passes
        self.optimizers = optimizers
        self.accumulation = Accumulation()
        self.backward_passes = 0
        self.ends_epoch = False  # the current batch
        self._trainable = self._count_trainable()
        self._is_held_back = False  # the gradient of the last pass
        self._uncalled: dict[Optimizer, object] = {}  # that have stepped already, with what they have used
        self._has_stepped_early = False  # one of those had a gradient

    def _count_trainable(self) -> int:
        groups = (group for optimizer in self.optimizers for group in optimizer.param_groups)
        return sum(each.requires_grad for group in groups for each in group["params"])

    def check_last_step(self) -> None:
        if self._count_trainable() > self._trainable:
            raise refusal("has unfrozen or added weights during its training", "make a new optimizer at that point")
        if self._uncalled:
            name = type(next(iter(self._uncalled))).__name__
            raise refusal(f"has several optimizers, and has left out a step of its {name}", TOGETHER)

    def backward(self, backward: Callable[[Tensor], object], loss: Tensor, unscaled: Tensor | None = None) -> None:
        self.backward_passes += 1
        if self.loop.is_idle:
            return
        self._is_held_back = self.accumulation.goes_on_after(self.backward_passes) and not self.ends_epoch
        with self.loop.participant.accumulating() if self._is_held_back else nullcontext():
            if self.passes is None:
                backward(loss)
                return
            if loss.numel() != 1:
                raise refusal("calls backward() on a tensor that is not a loss", GROW)
            self.passes.find_partial_values()
            self.passes.backward(backward, loss, unscaled)

    def settle(self) -> None:
        """Call this before the gradient is used. It is averaged now if the step has fewer passes than expected."""
        if self._is_held_back:
            self._is_held_back = False
            self.accumulation.is_irregular = True
            self.loop.participant.drop_batch()

    def step(self, optimizer: Optimizer, scaler: Any = None) -> bool:
        """Return whether all optimizers have been called now."""
        if optimizer in self._uncalled:
            if self._uncalled.pop(optimizer) != _inputs_of(optimizer):
                raise refusal("changes gradients or settings between the steps of its optimizers", TOGETHER)
            return not self._uncalled
        if not self.backward_passes:
            if all(each.grad is None for each in parameters_of(optimizer)):
                return False  # as in torch, this does nothing
            raise refusal(NO_BATCH, NAME_LOADER, NO_LOADER)
        self.loop.participant.hide_average()  # the end of an epoch has shown it, if the step follows the loop
        self.settle()
        if not (self.ends_epoch or self.loop.is_idle):
            self.accumulation.note(self.backward_passes)
        self.backward_passes = 0
        others = parameters_of(*self.optimizers) - parameters_of(optimizer)
        self._has_stepped_early = any(each.grad is not None for each in others)
        self.loop.step(partial(self._take, scaler))
        self._uncalled = {each: _inputs_of(each) for each in self.optimizers if each is not optimizer}
        return not self._uncalled

    def may_end_alone(self, optimizer: Optimizer | None) -> bool:
        """Return whether the script has all that it would have alone: the whole batch, or this one's whole gradient."""
        if self.passes is None or (self._uncalled and self._has_stepped_early):
            return False
        split = self.passes.split
        if split.is_alone:
            return True
        if not (optimizer and self.backward_passes and parameters_of(optimizer) <= parameters_of(*self.optimizers)):
            return False
        self.settle()
        return split.is_complete() and split.show_whole_loss()

    def _take(self, scaler: Any) -> None:
        self.loop.participant.step(scaling=None if scaler is None else self._unscaled(scaler))

    def _unscaled(self, scaler: Any) -> Scaling:
        """GradScaler would leave out the step after an overflow, and the other machines would wait for it."""
        overflows = []
        for each in self.optimizers:
            if not scaler._found_inf_per_device(each):
                scaler.unscale_(each)
            overflows += scaler._found_inf_per_device(each).values()
        return Scaling(None, torch.as_tensor(sum(overflows)))


def _inputs_of(optimizer: Optimizer) -> object:
    groups = optimizer.param_groups
    return [(repr(group.get("lr")), [version(each.grad) for each in group["params"]]) for group in groups]
