"""Finds out early in a training what `finish()` would say, and whether each worker's gradient is its own."""

import warnings

from distsgd.own_loop.diagnosis.traffic import foreign_collectives
from distsgd.own_loop.mean_model.comparing import differing, has_drifted, listed
from distsgd.own_loop.script.fingerprints import fingerprint
from distsgd.own_loop.script.flat_model import local
from distsgd.own_loop.stepper import Stepper

STEPS = {10**power for power in range(10)}


class Audit:
    def __init__(self, stepper: Stepper) -> None:
        self.stepper = stepper
        self._collectives = foreign_collectives(stepper.worker.mesh.row)
        self._has_warned = False  # of averaged gradients

    @property
    def is_due(self) -> bool:
        """Asynchronous workers are only together in their first step."""
        stepper = self.stepper
        return stepper.watch.step in STEPS if stepper.method.synchronous else stepper.worker.step == 0

    def run(self) -> None:
        """All processes must call this, after the step's backward pass."""
        stepper, reduction = self.stepper, self.stepper.reduction
        reduction.buffers.compare(stepper.worker.mesh)
        if stepper.watch.step == 1:
            if not reduction.spans_all and (strays := reduction.wrappers.strays_outside(stepper.flat.model)):
                warnings.warn(
                    f"DDP is switched off, so {listed([*strays])} will not be averaged any more; "
                    "pass the whole model and all its optimizers to DistributedOptimizer",
                    stacklevel=2,
                )
        elif reduction.wrappers.join is None:
            stepper.report_nans()
            has_drifted(stepper)
            differing(stepper)
        if not reduction.averages_workers and stepper.worker.size > 1 and not self._has_warned:
            self._check_own_gradients()

    def _check_own_gradients(self) -> None:
        """Warn of gradients that the backward passes have left different, and that communication has made equal.

        A script may do that on purpose in some steps, as in a warm-up.
        """
        stepper, layout = self.stepper, self.stepper.worker.mesh
        before, self._collectives = self._collectives, foreign_collectives(layout.row)
        gradients = [local(each.grad) for each in stepper.flat.parameters if each.grad is not None]
        own = None
        if self._collectives != before and (computed := stepper.worker.nans.gradient_sum) is not None:
            size = sum(each.abs().sum().item() for each in gradients)
            own = (computed.item(), tuple(map(fingerprint, gradients))) if 0 < size < float("inf") else None
        of_all = layout.gather(own)
        firsts = [each for row in layout.rows if (each := of_all[row[0]]) is not None]
        if len(firsts) == layout.workers and len({now for _, now in firsts}) == 1 < len({then for then, _ in firsts}):
            self._has_warned = True
            warnings.warn(
                f"something has averaged the gradients of step {stepper.worker.step + 1} between the workers, and "
                f"{stepper.method.name} saves no traffic in such steps; remove your own all_reduce of gradients, or "
                "create DistributedOptimizer before gc.freeze() hides the DDP wrapper from it. For a synchronous "
                "warm-up, you can ignore this warning, or use allreduce_then_diloco",
                stacklevel=2,
            )
