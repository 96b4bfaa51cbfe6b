"""`optimizer.averaged()`: the model shows the workers' average for the length of a block."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from distsgd.own_loop.mean_model.averaging import Copy, Weights, average_copies, put_average, put_back
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.steps import plain_arithmetic


@contextmanager
def averaged_model(stepper: Stepper, hidden: list[Weights], only_reads: bool) -> Iterator[None]:
    """`hidden` holds this worker's own weights meanwhile. `put_average` explains `only_reads`."""
    stepper.watch.meet("averaged()")
    try:
        with plain_arithmetic(stepper.flat.device), stepper.turn:
            put_average(stepper, hidden, only_reads)
        stepper.reduction.is_paused = True
        yield
    finally:
        stepper.reduction.is_paused = False
        with plain_arithmetic(stepper.flat.device), stepper.turn:
            while hidden:
                put_back(stepper, hidden.pop())


@contextmanager
def averaged_copies(stepper: Stepper, copies: Sequence[Copy]) -> Iterator[None]:
    with plain_arithmetic(stepper.flat.device):
        changed = [] if stepper.is_closed else average_copies(stepper, copies)
    try:
        yield
    finally:
        with plain_arithmetic(stepper.flat.device):
            for tensor, own in changed:
                tensor.copy_(own)
