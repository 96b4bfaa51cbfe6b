"""One call of `step()` or `skip()`: completes the gradient, checks the script, and hands over to the method."""

import itertools
import math
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

import torch
from torch import Tensor

from distsgd.errors import LoopError
from distsgd.own_loop import checks
from distsgd.own_loop.averaging import Weights
from distsgd.own_loop.comparing import differing, has_drifted, listed
from distsgd.own_loop.flat_model import local
from distsgd.own_loop.parameters import Roster
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.traffic import foreign_collectives
from distsgd.own_loop.uneven import Event
from distsgd.runner.torch_shortcuts import version

AUDITED = {10**power for power in range(10)}  # the workers compare their models in these steps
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

    def __init__(self, stepper: Stepper, is_audited: bool) -> None:
        self.stepper, self.flat, self.reduction = stepper, stepper.flat, stepper.reduction
        self.roster = Roster(stepper.inner.optimizers, stepper.flat)
        self._is_audited = is_audited
        self._collectives = foreign_collectives(stepper.worker.mesh.row)
        self._edits_gradients = False
        self.reduction.wrappers.keeping_weights = self._keeping_weights
        if stepper.method.synchronous:
            self.reduction.wrappers.shadow = self._shadow

    def step(self, closure: Callable[[], Any] | None, loss: Tensor | float | None, scaling: Scaling | None) -> Any:
        stepper, inner, result = self.stepper, self.stepper.inner, None
        leaves_closure = closure is not None and inner.calls_closure
        if closure is not None and not leaves_closure:
            with torch.enable_grad():
                result = closure()
        self._check()
        is_empty = all(parameter.grad is None for parameter in self.roster.trained)  # a closure may skip its batch
        if is_empty and closure is None:
            raise LoopError(NO_GRADIENTS)
        self._edits_gradients |= scaling is not None or self.reduction.was_edited
        results = [result]
        if closure is not None:
            inner.closure = self._repeated(closure, results) if leaves_closure else self._replayed(result)
        stepper.watch.begin_step()
        try:
            with plain_arithmetic(self.flat.device):
                is_late = not (leaves_closure and is_empty) and self.reduction.complete()
                if is_late and scaling is not None:
                    problem = "GradScaler must see the averaged gradient; run the last backward() outside no_sync()"
                    raise LoopError(problem)
                is_empty &= not is_late and not leaves_closure
                is_empty |= scaling is not None and self._unscale(scaling)
                stepper.worker.given_loss = result if loss is None else loss
                self._take(is_empty)
        finally:
            inner.closure = None
        return results[1] if len(results) > 1 else result

    def skip(self, clip: Callable[[], Any] | None) -> None:
        stepper, reduction = self.stepper, self.reduction
        self._check()
        shares_a_mean = reduction.is_due
        if shares_a_mean and self._edits_gradients and clip is None:
            raise LoopError(
                "skip() came before the backward pass, so this rank takes the step of the others, but your loop clips "
                "or unscales their gradient; pass that as a function: skip(lambda: clip_grad_norm_(...))"
            )
        if reduction.is_done and reduction.wrappers.join is None:
            why = ", because the backward pass has averaged their gradients; or call skip() instead of backward()"
            stepper.watch.meet("skip()", reduction.ranks, why)
        self._drop_gradients()
        stepper.watch.begin_step()
        with plain_arithmetic(self.flat.device):
            if shares_a_mean and reduction.complete() and clip is not None:
                clip()
            if stepper.worker.given_loss is None:
                stepper.worker.given_loss = math.inf
            self._take(is_empty=not shares_a_mean)
        self._drop_gradients()

    def _drop_gradients(self) -> None:
        for optimizer in self.stepper.inner.optimizers:
            optimizer.zero_grad()

    def _check(self) -> None:
        stepper = self.stepper
        self.reduction.check_backward_ended()
        self.roster.check()
        if stepper.worker.draw and stepper.was_loaded and not stepper.method.keeps_workers_equal:
            warnings.warn(
                f"other weights were loaded during training, and {stepper.method.name} takes that change for "
                "progress; to go back to a checkpoint, load the optimizer's state after the model's",
                stacklevel=6,
            )

    def _take(self, is_empty: bool) -> None:
        stepper, synchronous = self.stepper, self.stepper.method.synchronous
        with stepper.watch:
            if synchronous:
                self.reduction.wrappers.announce(Event.STEP)
            if stepper.worker.draw == 0:
                checks.check_first_step(self.flat, stepper.worker.mesh)
            if self._is_audited and (stepper.watch.step in AUDITED if synchronous else stepper.worker.draw == 0):
                self._audit()
        stepper.step(is_empty)
        stepper.watch.end_step()

    def _unscale(self, scaling: Scaling) -> bool:
        """Undo GradScaler's scaling, unless the loop has done so. Return whether the gradients have overflowed."""
        if scaling.scale is not None:
            factor = scaling.scale.double().reciprocal().float()
            for parameter in self.roster.trained:
                if parameter.grad is not None:
                    local(parameter.grad).mul_(factor)
        return bool(scaling.found_inf)

    # -- closures --------------------------------------------------------------------------------------------------

    def _repeated(self, closure: Callable[[], Any], results: list[Any]) -> Callable[[], Any]:
        """Return the closure for an optimizer that takes several gradients. Each is averaged like the first."""
        kind = self.flat.device.type
        autocast = torch.autocast(kind, torch.get_autocast_dtype(kind), torch.is_autocast_enabled(kind))

        def gradient() -> Any:
            with torch.enable_grad(), autocast:
                results.append(loss := closure())
            self.reduction.complete()
            if self.stepper.worker.given_loss is None:
                self.stepper.worker.given_loss = loss
            return loss

        return gradient

    def _replayed(self, result: Any) -> Callable[[], Any]:
        """Return a closure that has already run, for an optimizer that insists on one or reads the loss."""
        first, calls = self.flat.parameters[0], itertools.count()
        before = version(first), first.grad is None, self.flat.writes

        def loss() -> Any:
            has_moved = version(first) != before[0] and self.flat.writes == before[2]
            if next(calls) or has_moved or (first.grad is None and not before[1]):
                raise LoopError(
                    "the optimizer asks for a second gradient in one step, which could not be found out beforehand; "
                    "compute both gradients in your loop, and give DistributedOptimizer the optimizer inside it"
                )
            return result

        return loss

    # -- comparing the workers -------------------------------------------------------------------------------------

    def _audit(self) -> None:
        """Find out early what `finish()` would say, and whether the gradients are this worker's own."""
        stepper, wrappers = self.stepper, self.reduction.wrappers
        if stepper.watch.step == 1:
            if not self.reduction.spans_all and (strays := wrappers.strays_outside(self.flat.model)):
                warnings.warn(
                    f"DDP is switched off, so {listed([*strays])} will not be averaged any more; "
                    "pass the whole model and all its optimizers to DistributedOptimizer",
                    stacklevel=2,
                )
        elif wrappers.join is None:
            stepper.report_nans()
            has_drifted(stepper)
            differing(stepper)
        if not self.reduction.averages_workers and stepper.worker.size > 1:
            self._check_own_gradients()

    def _check_own_gradients(self) -> None:
        """Refuse gradients that the backward passes have left different, and that communication has made equal."""
        stepper, layout = self.stepper, self.stepper.worker.mesh
        before, self._collectives = self._collectives, foreign_collectives(layout.row)
        gradients = [local(each.grad) for each in self.flat.parameters if each.grad is not None]
        own = None
        if self._collectives != before and (computed := stepper.worker.nans.gradient_sum) is not None:
            is_telling = any(each.abs().sum() for each in gradients) and all(
                each.sum().isfinite() for each in gradients
            )
            own = (computed.item(), tuple(map(checks.fingerprint, gradients))) if is_telling else None
        of_all = layout.gather(own)
        firsts = [each for row in layout.rows if (each := of_all[row[0]]) is not None]
        if len(firsts) == layout.workers and len({now for _, now in firsts}) == 1 < len({then for then, _ in firsts}):
            raise LoopError(
                f"something has averaged the gradients of step {stepper.worker.draw + 1} between the workers, so "
                f"{stepper.method.name} would save no traffic; remove your own all_reduce of gradients, or create "
                "DistributedOptimizer before gc.freeze() hides the DDP wrapper from it"
            )

    # -- DDP -------------------------------------------------------------------------------------------------------

    @contextmanager
    def _keeping_weights(self) -> Iterator[None]:
        """Undo a new wrapper's broadcast in a running training. nanoGPT, for one, wraps its model after resuming."""
        own = Weights.of(self.flat) if self.stepper.worker.draw else None
        yield
        if own is not None:
            with plain_arithmetic(self.flat.device), self.stepper.turn:
                own.put_into(self.flat)

    def _shadow(self, event: Event, source: int) -> None:
        """Do what the ranks that still have data do. `source` is one of them."""
        stepper, reduction, layout = self.stepper, self.reduction, self.stepper.worker.mesh
        with plain_arithmetic(self.flat.device), stepper.watch:
            if event == Event.BUFFERS:
                reduction.share_buffers()
            elif event == Event.GRADIENTS:
                self._drop_gradients()
                reduction.average_now()
            elif event == Event.STEP:
                self._drop_gradients()
                stepper.watch.begin_step()
                self._take(is_empty=True)
            elif stepper.method.shares_gradients or reduction.spans_all:  # DDP ends with the last rank's model too
                buffers = [getattr(*place) for place in reduction.shared_buffers]
                for each in map(local, (*reduction.parameters, *buffers)):
                    each.copy_(layout.broadcast(each.contiguous(), source, layout.group_of(range(layout.ranks))))
                self.flat.write(self.flat.lend())
