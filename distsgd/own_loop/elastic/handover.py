"""The state that one worker hands to another between two steps."""

import copy
import io
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any, Protocol, cast

import numpy as np
import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

from distsgd.core.elastic.joining import State
from distsgd.core.elastic.sums import Sum, name_of
from distsgd.core.missed import Missed
from distsgd.core.serialization import decode, encode
from distsgd.core.survival import gossips
from distsgd.own_loop.averaging import Weights, own_weights
from distsgd.own_loop.elastic.stepper import TeamStepper, TeamWorker
from distsgd.own_loop.stepper import Boundary
from distsgd.runner.runtimes.virtual.failure_injection import copied

BEFORE_ALL_STEPS = -1


class Stateful(Protocol):
    """A scheduler, a GradScaler, or anything else that a checkpoint would hold."""

    def state_dict(self) -> Any: ...

    def load_state_dict(self, state: Any, /) -> Any: ...


def plain_numbers(state: Any) -> Any:
    """Convert numpy's numbers, which a hand-written schedule may leave in a state, and `torch.load` refuses."""
    return tree_map_only(np.generic, lambda number: number.item(), state)


def pack(stepper: TeamStepper, shared: Sequence[Stateful]) -> State:
    """Return this worker's state. It includes the optimizers, because AllReduce needs them equal on all workers."""
    worker, boundary = stepper.worker, stepper.boundary("steps()")
    last = worker.sums.last.get(name_of(worker.everyone.ranks))
    states = [each.state_dict() for each in (*stepper.inner.optimizers, *shared)]
    return {
        "state": encode(copied(boundary.state)),  # without messages in flight
        "weights": own_weights(stepper)[:2],
        "steps": boundary.steps,
        "exchanges": stepper.exchanges,
        "last_sum": last and tuple(last),  # another member may still ask for it
        "missed": asdict(worker.missed),
        "states": plain_numbers(states),
    }


def adopt(stepper: TeamStepper, shared: Sequence[Stateful], saved: State) -> None:
    """Continue from a state that `pack` has returned."""
    worker, algorithm = stepper.worker, stepper.method.algorithm
    state, weights = tree_map_only(
        Tensor, lambda x: x.to(stepper.flat.device, copy=True), (saved["state"], saved["weights"])
    )
    state, weights = decode(state), Weights(*weights)
    weights.put_into(stepper.flat)
    if state is not None and gossips(algorithm):
        cast("Any", algorithm).replace(state, weights.x)
    load_states(stepper, shared, saved["states"])
    worker.exchanges = worker.team.exchanges = saved["exchanges"]
    worker.missed = Missed(**saved["missed"])
    if saved["last_sum"]:
        worker.sums.remember(name_of(worker.everyone.ranks), Sum(*saved["last_sum"]))
    stepper.prepare(Boundary(state, None, saved["steps"]))


def load_states(stepper: TeamStepper, shared: Sequence[Stateful], states: Sequence[Any]) -> None:
    optimizers = stepper.inner.optimizers
    copies = [*states[: len(optimizers)], *copy.deepcopy(states[len(optimizers) :])]  # an object may change its state
    for each, own in zip((*optimizers, *shared), copies, strict=True):
        each.load_state_dict(own)


def newest_of_all(worker: TeamWorker, own: State) -> State:
    """Return the state with the most steps, or the first worker's among equals. All members must call this."""
    torch.save(own, file := io.BytesIO())
    content = torch.frombuffer(file.getbuffer(), dtype=torch.uint8)
    while True:
        offers = worker.table_of([own["steps"], len(content)], BEFORE_ALL_STEPS)
        donor = max(offers, key=lambda rank: offers[rank][0])
        part = content if donor == worker.rank else content.new_zeros(offers[donor][1])
        _, total, present = worker.sums.of(part, worker.everyone.ranks, BEFORE_ALL_STEPS)  # a sum survives failures
        if donor in present:
            return cast("State", torch.load(io.BytesIO(total.numpy().data), map_location="cpu", weights_only=True))
