"""Ends a training that cannot lose workers. `elastic.membership` ends the others."""

from collections.abc import Sequence

from distsgd.own_loop.diagnosis.warning import warn
from distsgd.own_loop.mean_model.averaging import Copy, average, average_copies, put_average
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.steps import plain_arithmetic


def finish_together(stepper: Stepper, copies: Sequence[Copy]) -> None:
    if stepper.worker.is_over:
        stepper.close()
        return
    if stepper.worker.step == 0:
        warn("finish() found no steps; call step() on DistributedOptimizer, not the inner one")
    with plain_arithmetic(stepper.flat.device):
        # Weights that were loaded after the last step, such as those of the best checkpoint, must stay.
        loaded = average(stepper) if all(stepper.worker.mesh.gather(stepper.was_loaded)) else None
        loaded = loaded and loaded._replace(x=loaded.x.clone())
        stepper.finish()
        if loaded:
            loaded.put_into(stepper.flat)
        else:
            put_average(stepper)
        stepper.inner.update_masters()
        average_copies(stepper, copies)
    stepper.iterate = None
    with stepper.watch:
        stepper.worker.mesh.barrier()  # rank 0 may hold the store that the others read
    stepper.close()
    stepper.worker.mesh.release()
