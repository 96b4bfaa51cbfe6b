"""One call of `step()` or `skip()`: completes the gradient, checks the script, and hands over to the method."""

import math
import operator
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

import torch
from torch import Tensor

from distsgd.algorithms.devices import widest
from distsgd.errors import LoopError
from distsgd.own_loop.diagnosis import checks
from distsgd.own_loop.diagnosis.audit import Audit
from distsgd.own_loop.diagnosis.warning import warn
from distsgd.own_loop.gradients.uneven import Event
from distsgd.own_loop.mean_model.averaging import put_aside, put_back
from distsgd.own_loop.script.closures import Closure
from distsgd.own_loop.script.flat_model import local
from distsgd.own_loop.script.parameters import Roster
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.storage import saving

CLIPS = (
    "skip() came before the backward pass, so that rank takes the step of the others, but your loop clips their "
    "gradient; pass that as a function: skip(lambda: clip_grad_norm_(...))"
)
NO_GRADIENTS = (
    "step() found no gradients; call loss.backward() before it, and zero_grad() after it. To drop a batch, call "
    "optimizer.skip() instead of step(). Optimizers that step inside the backward pass do not work here"
)


class Scaling(NamedTuple):
    """What GradScaler tells an optimizer."""

    scale: Tensor | None  # None: the loop has unscaled the gradients
    found_inf: Tensor


@contextmanager
def plain_arithmetic(device: torch.device) -> Iterator[None]:
    """Switch off the caller's inference mode, autocast and autograd, and use the model's GPU as the current one."""
    with ExitStack() as stack:
        if torch.is_inference_mode_enabled() or torch.is_autocast_enabled(device.type):
            stack.enter_context(torch.inference_mode(False))
            stack.enter_context(torch.autocast(device.type, enabled=False))
        if device.type == "cuda" and torch.cuda.is_initialized():
            stack.enter_context(torch.cuda.device(device))  # NCCL's exchanges may hang on another one
        with torch.set_grad_enabled(False):
            yield


class Steps:
    """It does not refer to the `DistributedOptimizer`, so that the hooks which lead here cannot keep that alive."""

    def __init__(self, stepper: Stepper) -> None:
        self.stepper, self.flat, self.reduction = stepper, stepper.flat, stepper.reduction
        self.roster = Roster(stepper.inner.optimizers, stepper.flat)
        self._audit = None if stepper.worker.mesh.is_elastic else Audit(stepper)
        self.had_gradient = False  # in the last step
        self.take: Callable[[Callable[[bool], None], bool], None] = operator.call  # see `Split.take`
        self._clips = False  # the loop changes the mean gradient
        stepper.worker.faults.may_clip = True
        self._needs_backward = "SAM's second gradient" if stepper.inner.calls_closure else ""  # why no rank may skip it
        self.reduction.wrappers.keeping_weights = self._keeping_weights
        if stepper.method.synchronous:
            self.reduction.wrappers.shadow = self._shadow

    def step(self, function: Callable[[], Any] | None, loss: Tensor | float | None, scaling: Scaling | None) -> Any:
        stepper, inner, reduction = self.stepper, self.stepper.inner, self.reduction
        closure = None if function is None else Closure(function, self.flat.device, reduction.complete)
        leaves_closure = closure is not None and inner.calls_closure
        if closure is not None and not leaves_closure:
            closure.run()
        self._check()
        is_empty = all(parameter.grad is None for parameter in self.roster.trained)  # a closure may skip its batch
        if is_empty and closure is None:
            raise LoopError(NO_GRADIENTS)
        self._clips |= reduction.was_edited
        if reduction.averages_workers:
            stepper.worker.faults.may_clip = self._clips
        if scaling is not None or reduction.means > 1 or reduction.broadcasts > 1:
            self._needs_backward = "GradScaler" if scaling is not None else "several passes per step outside no_sync()"
        if scaling is not None and stepper.chooser:
            stepper.chooser.has_scaler = True
        stepper.watch.begin_step()
        inner.closure = closure
        try:
            with plain_arithmetic(self.flat.device):
                is_late = not (leaves_closure and is_empty) and reduction.complete()
                if is_late and scaling is not None:
                    problem = "GradScaler must see the averaged gradient; run the last backward() outside no_sync()"
                    raise LoopError(problem)
                is_empty &= not is_late and not leaves_closure
                is_empty |= scaling is not None and self._unscale(scaling)
                is_empty |= reduction.has_overflowed
                stepper.worker.given_loss = closure.result if loss is None and closure is not None else loss
                self._take(is_empty)
        finally:
            inner.closure = None
        stepper.shares.end_step()
        return closure and closure.result

    def skip(self, clip: Callable[[], Any] | None) -> None:
        stepper, reduction = self.stepper, self.reduction
        self._check()
        is_inside = len(stepper.worker.mesh.row) > 1 and (reduction.sharded or not reduction.is_due)
        is_early = reduction.is_due or (is_inside and not reduction.is_done and not stepper.has_gradient)
        if is_early and (why := "DDP or FSDP2 inside a worker" if is_inside else self._needs_backward):
            raise LoopError(
                f"skip() came before the backward pass, but with {why}, the other ranks need this one in theirs; "
                "run it on 0 * the loss of any good batch, and go on as usual"
            )
        if is_early and self._clips and clip is None:
            raise LoopError(CLIPS)
        if not is_early and len(reduction.together) > 1 and reduction.wrappers.join is None:
            why = ", because the backward pass has averaged their gradients; or call skip() instead of backward()"
            stepper.watch.meet("skip()", None if stepper.watch.is_elastic else reduction.together, why)
        stepper.inner.zero_grad()
        stepper.watch.begin_step()
        with plain_arithmetic(self.flat.device):
            if is_early and reduction.complete() and clip is not None:
                clip()
            if stepper.worker.given_loss is None:
                stepper.worker.given_loss = math.inf
            self._take(is_empty=not is_early, is_unclipped=is_early and clip is None)
        stepper.shares.end_step()
        stepper.inner.zero_grad()

    def pass_over(self) -> None:
        """Take a step that the script does not see. All processes of this worker do so together."""
        self.stepper.watch.begin_step()
        with plain_arithmetic(self.flat.device):
            self._take(is_empty=True)

    def _check(self) -> None:
        stepper = self.stepper
        self.reduction.check_backward_ended()
        self.roster.check()
        if not stepper.watch.done:
            saving.warn_of_plain_loading(stepper)
        if stepper.worker.step and stepper.was_loaded and not stepper.method.keeps_workers_equal:
            warn(
                f"other weights were loaded during training, and {stepper.method.name} takes that change for "
                "progress; to go back to a checkpoint, load the optimizer's state after the model's"
            )

    def _take(self, is_empty: bool, is_unclipped: bool = False) -> None:
        stepper, synchronous = self.stepper, self.stepper.method.synchronous
        with stepper.watch:
            if synchronous:
                self.reduction.wrappers.announce(Event.STEP)
            if stepper.worker.step == 0:
                checks.check_first_step(self.flat, stepper.worker.mesh)
            if self._audit is not None and self._audit.is_due:
                with stepper.worker.stopwatch.paused():  # it waits for the slowest worker
                    self._audit.run()
                if all(map(any, zip(*stepper.worker.mesh.gather((is_unclipped, self._clips)), strict=True))):
                    raise LoopError(CLIPS)  # in the first step, the rank that skips could not know
        self.had_gradient = not is_empty
        self.take(stepper.step, is_empty)
        stepper.watch.end_step()
        if stepper.chooser and not stepper.worker.mesh.is_elastic:  # elastic workers first let others join
            stepper.chooser.advance()

    def _unscale(self, scaling: Scaling) -> bool:
        """Undo GradScaler's scaling, unless the loop has done so. Return whether the gradients have overflowed."""
        if scaling.scale is not None:
            factor = widest(scaling.scale).reciprocal().float()
            for parameter in self.roster.trained:
                if parameter.grad is not None:
                    local(parameter.grad).mul_(factor)
        return bool(scaling.found_inf)

    # -- DDP -------------------------------------------------------------------------------------------------------

    @contextmanager
    def _keeping_weights(self) -> Iterator[None]:
        """Undo a new wrapper's broadcast in a running training. nanoGPT, for one, wraps its model after resuming."""
        own = put_aside(self.stepper) if self.stepper.worker.step else None
        yield
        if own is not None:
            with plain_arithmetic(self.flat.device), self.stepper.turn:
                put_back(self.stepper, own)

    def _shadow(self, event: Event, source: int) -> None:
        """Do what the ranks that still have data do. `source` is one of them."""
        stepper, reduction, layout = self.stepper, self.reduction, self.stepper.worker.mesh
        with plain_arithmetic(self.flat.device), stepper.watch:
            if event == Event.BUFFERS:
                reduction.share_buffers()
            elif event == Event.GRADIENTS:
                stepper.inner.zero_grad()
                reduction.average_now()
                reduction.buffers.are_due = True
            elif event == Event.STEP:
                if stepper.worker.reads_lr:
                    raise LoopError(
                        f"{stepper.method.name} computes with the learning rate, which a rank without data cannot "
                        "follow in join(); give each worker the same number of batches"
                    )
                stepper.inner.zero_grad()
                stepper.watch.begin_step()
                self._take(is_empty=True)
            elif stepper.method.shares_gradients or reduction.spans_all:  # DDP ends with the last rank's model too
                for each in map(local, (*reduction.parameters, *reduction.buffers.tensors)):
                    own = each.contiguous().to(self.flat.device)
                    each.copy_(layout.broadcast(own, source, layout.group_of(range(layout.ranks))))
                self.flat.write(self.flat.lend())
