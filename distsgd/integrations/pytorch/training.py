"""Follows a plain script's calls of torch during one training."""

import math
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.utils.data import DataLoader

from distsgd.core import torch_names
from distsgd.core.joined import Outcome, joined, noting_refusals
from distsgd.errors import UnshareableError
from distsgd.integrations.patching import Around, surrounded
from distsgd.integrations.pytorch import finding
from distsgd.integrations.pytorch.assembling import Found, assemble
from distsgd.integrations.pytorch.calls import for_script
from distsgd.integrations.pytorch.loops import Loop, running_loops, takes_one_batch
from distsgd.integrations.pytorch.reading import FromLoader
from distsgd.integrations.pytorch.refusals import TOGETHER, other_optimizer, refusal
from distsgd.integrations.pytorch.shortcuts import Shortcuts
from distsgd.integrations.script_loop import ending
from distsgd.integrations.script_loop.loop import Place
from distsgd.integrations.split.order import Begun
from distsgd.own_loop.script.pickles import hiding_hooks
from distsgd.participant.plan import Phase


class Training:
    """The replacements of torch's functions while a script trains.

    `on_backward` is called in each backward pass, and `on_alone` if the script goes on without distsgd.
    """

    def __init__(self, found: Found, on_backward: Callable[[], None], on_alone: Callable[[], None]) -> None:
        torch_names.check("a plain script")
        self.parts = parts = assemble(found)
        self.loop = parts.stepping.loop
        self.participant = self.loop.participant
        self._found = found
        self._on_backward = on_backward
        self._on_alone = on_alone
        self._trained = finding.parameters_of(*found.optimizers)
        self._shortcuts = Shortcuts(self._trained, found.loop)
        self._learns_in_train_mode = self._is_in_train_mode  # at its last backward pass
        self._scaled: tuple[Any, Any] = None, None  # the last loss that a GradScaler has returned, and its original
        self._patches = ExitStack()
        arounds: list[tuple[Any, str, Around]] = [
            (Tensor, "backward", partial(self._or_alone, self._backward)),
            *((each, "step", partial(self._or_alone, partial(self._step, each))) for each in found.optimizers),
            *((kind, "step", parts.schedules.step) for kind in {*map(type, parts.schedules.schedulers)}),
            (torch.GradScaler, "scale", self._scale),
            (torch.GradScaler, "step", partial(self._or_alone, self._scaled_step)),
            (torch.GradScaler, "unscale_", self._use_scaler),
            (torch.GradScaler, "update", self._use_scaler),
            (nn.utils, "clip_grad_norm_", self._clip),
            (nn.Module, "train", self._set_mode),
            (nn.Module, "state_dict", self._read_model),
            (torch, "save", self._read_model),
            (Optimizer, "state_dict", self._save_optimizer),
            (DataLoader, "__len__", self._measure),
        ]
        for owner, name, around in arounds:
            self._patches.enter_context(surrounded(owner, name, torch.compiler.disable(for_script(around))))

    @property
    def is_in_step(self) -> bool:
        return self.participant.phase is Phase.COMPUTING and self.loop.place is Place.IN_BATCH

    def end(self) -> None:
        """In the handler of an error, the script only cleans up."""
        if sys.exc_info()[0] is None:
            self.parts.reading.close()
            ending.end_training()
        self.let_go()

    def let_go(self) -> None:
        self.loop.files.stop_guarding()
        self._patches.close()

    def go_on_alone(self, why: str, optimizer: Optimizer | None = None) -> bool:
        """Leave the rest to the script, unless it lacks something. Another `optimizer` may be about to step."""
        launcher = joined()
        if not (launcher and launcher.wants_own_result and self.participant.processes.count == 1):
            return False
        reading = self.parts.reading
        is_in_batch = self.loop.place is Place.IN_BATCH
        rest = reading.rest_of_epoch() if is_in_batch and isinstance(reading, FromLoader) else None
        is_between = not is_in_batch and self.participant.phase in (Phase.WAITING, Phase.BETWEEN_STEPS)
        if not (is_between or (rest and self.parts.stepping.may_end_alone(optimizer))):
            return False
        if not launcher.may_train_alone:  # an added machine has now delivered its part of the step
            return False
        gradients = {each: each.grad.clone() for each in self._trained if each.grad is not None}
        self.participant.hide_average()
        ending.abandon(self.loop)
        self.let_go()
        if rest:
            rest()
        for each, gradient in gradients.items():
            each.grad = gradient
        self._on_alone()
        launcher.report(Outcome.ALONE, why=why)
        return True

    def _or_alone(self, around: Around, original: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        """These calls are refused before they have any effect."""
        try:
            return around(original, *arguments, **options)
        except UnshareableError as error:
            if not self.go_on_alone(error.problem):
                raise
        return original(*arguments, **options)

    def batches(self, loader: DataLoader[Any], loop: Loop | None, begun: Begun | None) -> Iterator[Any] | None:
        """Return None if each machine should read all of this loader."""
        passes = self.parts.stepping.passes
        if self._found.loop.takes_turns and self._found.optimizers[1:] and passes and passes.split.insists:
            raise refusal("has optimizers that take turns", TOGETHER)  # the first would step for all
        shared = self.parts.reading.batches(loader, loop, self._is_in_train_mode)
        if shared is not None and passes and passes.data.order:
            passes.data.order.begun = begun
        if shared is None and not (loop and loop.trains) and not takes_one_batch():
            self.parts.showing.before_reading()
        return shared

    def other_batches(self, loader: DataLoader[Any], batches: Iterator[Any]) -> Iterator[Any]:
        return self.loop.other_batches(loader, batches, self._found.models.values())

    def watch_forward(self, module: nn.Module) -> bool:
        """Follow the calls of this module, from the running one on. Return False if it is not being trained."""
        if self._trained.isdisjoint(module.parameters()) or self._is_evaluating():
            return False
        self._patches.enter_context(surrounded(module, "_call_impl", self._forward))
        self._patches.enter_context(hiding_hooks(module))
        self._before_forward()
        return True

    def _forward(self, forward: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        if torch.compiler.is_compiling() or not torch.is_grad_enabled() or self._is_evaluating():
            return forward(*arguments, **options)
        with noting_refusals():
            self._before_forward()
        if self.loop.is_idle:
            output = self._shortcuts.forward(partial(forward, *arguments, **options), (arguments, options))
        else:
            self._shortcuts.forget()
            output = forward(*arguments, **options)
        self.parts.reading.after_forward((arguments, options))
        return output

    def _is_evaluating(self) -> bool:
        """Some scripts do so without `no_grad`."""
        if self._learns_in_train_mode and not self._is_in_train_mode:
            return True
        if self.is_in_step and not self.participant.shows_average:
            return False
        return not any(each.trains or each.names == self._found.loop.names for each in running_loops())

    @property
    def _is_in_train_mode(self) -> bool:
        return any(each.training for each in self._found.models.values())

    def _before_forward(self) -> None:
        self.parts.reading.before_forward()
        if self.participant.phase is Phase.COMPUTING:
            self.participant.hide_average()

    def _backward(self, backward: Callable[..., None], loss: Tensor, *arguments: Any, **options: Any) -> None:
        unscaled = self._scaled[1] if loss is self._scaled[0] else None
        self._scaled = None, None
        self._on_backward()
        self.parts.stepping.check_last_step()
        if not self.parts.reading.before_backward(loss):  # as for a saliency map
            with self.participant.accumulating():
                backward(loss, *arguments, **options)
            return
        self._learns_in_train_mode = self._is_in_train_mode
        self.participant.hide_average()
        if self.loop.is_idle:
            self._shortcuts.backward(partial(backward, loss, *arguments, **options))
        elif loss.numel() == 1:
            scales = [each.scale(torch.ones_like(loss)) for each in self.parts.scalers]
            self.participant.note_loss(loss.detach() / math.prod(scales) if scales else loss)
        self.parts.stepping.backward(lambda weighted: backward(weighted, *arguments, **options), loss, unscaled)

    def _scale(self, scale: Callable[..., Any], scaler: Any, outputs: Any) -> Any:
        self._scaled = scale(scaler, outputs), outputs
        return self._scaled[0]

    def _step(self, optimizer: Optimizer, _: object, closure: object = None, **options: Any) -> None:
        """Fabric passes a closure that is None."""
        if closure is not None or options:
            raise refusal(f"passes a closure or another argument to the step() of its {type(optimizer).__name__}")
        self._take_step(optimizer, None)

    def _scaled_step(
        self, step: Callable[..., Any], scaler: Any, optimizer: Optimizer, *rest: Any, **more: Any
    ) -> None:
        if optimizer not in self._found.optimizers:
            raise other_optimizer(optimizer)
        self._take_step(optimizer, scaler if scaler.is_enabled() else None)

    def _take_step(self, optimizer: Optimizer, scaler: Any) -> None:
        if self.parts.stepping.step(optimizer, scaler):
            self.parts.reading.after_step()
            self.parts.showing.after_step()
            self._follow_mode(is_training=True)

    def _use_scaler(self, use: Callable[..., None], *arguments: Any, **options: Any) -> None:
        if not self.loop.is_idle:
            self._clip(use, *arguments, **options)

    def _clip(self, clip: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        self.parts.stepping.settle()
        return clip(*arguments, **options)

    def _set_mode(self, train: Callable[..., Any], module: nn.Module, mode: bool = True) -> Any:
        if not mode:
            self.parts.showing.before_reading()
        self._follow_mode(mode)
        return train(module, mode)

    def _follow_mode(self, is_training: bool) -> None:
        """Without a loader, a script draws its next batch before that step begins. All must evaluate alike."""
        if self._found.loader is None and self.participant.shows_average:
            self.participant.draw_alike(not is_training)

    def _read_model(self, read: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        self.parts.showing.before_reading()
        self._follow_mode(self._is_in_train_mode)
        return read(*arguments, **options)

    def _save_optimizer(self, state_dict: Callable[..., Any], optimizer: Optimizer) -> Any:
        """After a crash, the script may resume from this checkpoint. Ours must not be older."""
        self.parts.wish_to_save.set()
        return state_dict(optimizer)

    def _measure(self, measure: Callable[[Any], int], loader: DataLoader[Any]) -> int:
        reading = self.parts.reading
        is_ours = loader is reading.loader and reading.is_shared and self.parts.has_stated_length
        return self.loop.apparent_length() if is_ours else measure(loader)
