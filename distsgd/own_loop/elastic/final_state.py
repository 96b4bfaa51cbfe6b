"""The state with which all workers end. `trainings.py` stores it."""

from dataclasses import asdict

from distsgd.core.elastic.newest import ORIGIN
from distsgd.core.elastic.packing import State
from distsgd.core.missed import Missed
from distsgd.own_loop.elastic.side_state import SideState
from distsgd.own_loop.elastic.trainings import entries_of
from distsgd.own_loop.mean_model.averaging import Weights, put_average
from distsgd.own_loop.script.flat_model import is_sharded
from distsgd.own_loop.stepper import Boundary, Stepper
from distsgd.own_loop.storage import pretrained


def complete(stepper: Stepper, side: SideState, loaded: Weights | None, names_weights: bool) -> State:
    """End the method among the workers that are present. Weights that the script has `loaded` win over their mean."""
    worker = stepper.worker
    stepper.finish()
    mean = put_average(stepper)
    x, statistics, others = loaded or mean
    others = side.changed_frozen() | dict(others)
    final: State = {
        "weights": (x, statistics, others) if others else (x, statistics),
        "steps": worker.step,
        "missed": asdict(worker.missed),
        "side": side.state_dict(),
        ORIGIN: worker.origin,
    }
    if names_weights and not is_sharded(stepper.flat.parameters[0]):
        if loaded:  # a prompt is computed from the weights that the model shows
            loaded.put_into(stepper.flat, with_loan=True)
        final |= {"entries": entries_of(stepper.flat), "pretrained": pretrained.described(stepper.flat)}
    return final


def adopt(stepper: Stepper, final: State) -> None:
    worker = stepper.worker
    Weights(*final["weights"]).put_into(stepper.flat, with_loan=stepper.method.reuses_memory)
    if not worker.is_over or worker.step != final["steps"]:  # the method's memory is out of date
        stepper.release()
        stepper.prepare(Boundary(steps=final["steps"]))
    worker.faults.is_spoiled = False
    worker.is_over = True
    worker.missed = Missed(**final["missed"])
    stepper.iterate = None
