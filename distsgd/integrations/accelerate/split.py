"""Lets a script that uses Accelerate compute only this machine's quota of each step.

Inside `accumulate`, the loader yields only this machine's batches, and we say which one ends the step.
Any other script gets each of its batches, but smaller.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from accelerate import PartialState

from distsgd.integrations.patching import patched, surround
from distsgd.integrations.schedule_lengths import stated_length
from distsgd.integrations.script_loop.loop import ScriptLoop
from distsgd.integrations.split.passes import Passes
from distsgd.own_loop.variables import uses


def split_loop(accelerator: Any, loop: ScriptLoop, passes: Passes) -> dict[str, object]:
    """Return what must be the same on all machines."""
    accumulation = accelerator.gradient_accumulation_steps

    def count_pass(ends_step: bool) -> None:
        accelerator.step = accumulation - 1 if ends_step else 0

    def step_schedule(step: Callable[..., None], *arguments: Any, **options: Any) -> None:
        with as_on_first_machine(accelerator, passes):
            step(*arguments, **options)

    passes.is_free = accumulation > 1 and uses("accumulate") and accelerator.gradient_state.sync_with_dataloader
    loop.on_batch = partial(setattr, passes.data.loader, "end_of_dataloader")
    if passes.is_free:
        loop.on_pass = count_pass
    for each in accelerator._schedulers:
        surround(each, "step", step_schedule)
    return {"length of the schedule": [stated_length(each.scheduler) for each in accelerator._schedulers]}


@contextmanager
def as_on_first_machine(accelerator: Any, passes: Passes | None) -> Iterator[None]:
    """Accelerate steps a schedule once for each process."""
    count = (
        {"num_processes": passes.shape.processes} if passes and passes.shape.processes != passes.own.processes else {}
    )
    with patched(PartialState(), count), patched(accelerator.state, count):
        yield
