"""The state that one worker hands to another between two steps."""

import copy
from collections.abc import Sequence
from typing import Any, Protocol

import numpy as np
from torch import nn
from torch.optim import Optimizer
from torch.utils._pytree import tree_map_only

from distsgd.core.elastic import snapshot
from distsgd.core.elastic.newest import ORIGIN
from distsgd.core.elastic.packing import State
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.own_loop.averaging import Weights, own_weights
from distsgd.own_loop.method import AUTO
from distsgd.own_loop.placing import on_gpu, placed, with_own_switches
from distsgd.own_loop.sharded_states import with_mesh, without_mesh
from distsgd.own_loop.stepper import Boundary, Stepper


class Stateful(Protocol):
    """A scheduler, a GradScaler, or anything else that a checkpoint would hold."""

    def state_dict(self) -> Any: ...

    def load_state_dict(self, state: Any, /) -> Any: ...


def plain_numbers(state: Any) -> Any:
    """Convert numpy's numbers, which a hand-written schedule may leave in a state, and `torch.load` refuses."""
    return tree_map_only(np.generic, lambda number: number.item(), state)


def pack(stepper: Stepper, transport: ElasticTransport, shared: Sequence[Stateful]) -> State:
    """Return this worker's state without copying it. It includes the optimizers, which AllReduce needs equal."""
    boundary, (x, statistics, _) = stepper.boundary("steps()"), own_weights(stepper)
    state = snapshot.capture(transport, stepper.method.algorithm, boundary.state, boundary.steps, stepper.exchanges)
    objects = *stepper.inner.optimizers, *shared
    states = [each.state_dict() for each in objects]
    return state | {
        "weights": (boundary.equal_to(x), statistics),
        "states": without_mesh(plain_numbers(states)),
        "on_gpu": [*map(on_gpu, objects, states)],
        "strays": [each.detach() for each in stepper.reduction.wrappers.strays()],  # DDP would keep them equal
        "buffers_are_due": stepper.reduction.buffers.are_due,
        AUTO: stepper.chooser and stepper.chooser.state(),
        "method": stepper.method.description,
        ORIGIN: stepper.worker.origin,
    }


def make_room(stepper: Stepper, shared: Sequence[Stateful]) -> None:
    """Drop the gradients, the method's state and whatever else `adopt` replaces instead of overwriting it."""
    stepper.release()
    drop_gradients(stepper)
    for each in (*stepper.inner.optimizers, *shared):
        if isinstance(each, Optimizer) and type(each).load_state_dict is Optimizer.load_state_dict:
            each.state.clear()  # another loader might copy into the old state


def drop_gradients(stepper: Stepper) -> None:
    stepper.reduction.reset()  # its buckets hold them
    stepper.flat.swap_gradients([None] * len(stepper.flat.parameters))


def adopt(stepper: Stepper, transport: ElasticTransport, shared: Sequence[Stateful], saved: State) -> None:
    """Continue from a state that `pack` has returned. This takes its tensors, and removes them from `saved`."""
    if stepper.chooser:
        stepper.chooser.restore(saved[AUTO])
    stepper.continue_training(saved.get("method", ""))
    transport.membership.step = saved["counters"][0]
    stepper.worker.origin = transport.membership.activity.origin = saved.get(ORIGIN, 0)
    stepper.worker.saved_with = None
    weights = Weights(*saved.pop("weights"))
    weights.put_into(stepper.flat)
    for stray, value in zip(stepper.reduction.wrappers.strays(), saved.pop("strays"), strict=True):
        stray.copy_(value)
    stepper.reduction.buffers.are_due = saved["buffers_are_due"]
    objects = *stepper.inner.optimizers, *shared
    states = with_mesh(saved.pop("states"), stepper.flat.parameters[0])
    for each, own, paths in zip(objects, states, saved.get("on_gpu", [()] * len(objects)), strict=True):
        each.load_state_dict(placed(each, with_own_switches(each, own), stepper.flat.device, paths))
    del states
    state = snapshot.restore(transport, stepper.method.algorithm, saved, weights.x)
    del weights
    stepper.start(Boundary(state, None, stepper.worker.step))


def states_of(stepper: Stepper, shared: Sequence[Stateful]) -> list[Any]:
    """Return what `load_states` needs to undo changes between two steps. Optimizers keep their tensors until a step."""
    objects = *stepper.inner.optimizers, *shared
    return [each.state_dict() if isinstance(each, Optimizer) else copy.deepcopy(each.state_dict()) for each in objects]


def load_states(stepper: Stepper, shared: Sequence[Stateful], states: Sequence[Any]) -> None:
    for each, own in zip((*stepper.inner.optimizers, *shared), states, strict=True):
        each.load_state_dict(own if isinstance(each, Optimizer | nn.Module) else copy.deepcopy(own))  # it may change it
