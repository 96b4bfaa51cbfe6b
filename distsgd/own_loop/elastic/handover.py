"""The state that one worker hands to another between two steps."""

import copy
import io
from collections.abc import Sequence
from typing import Any, Protocol

import numpy as np
import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

from distsgd.core.elastic import snapshot
from distsgd.core.elastic.joining import State
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.own_loop.averaging import Weights, own_weights
from distsgd.own_loop.flat_model import is_sharded, local
from distsgd.own_loop.stepper import Boundary, Stepper

SHARD = "distsgd shard"


class Stateful(Protocol):
    """A scheduler, a GradScaler, or anything else that a checkpoint would hold."""

    def state_dict(self) -> Any: ...

    def load_state_dict(self, state: Any, /) -> Any: ...


def plain_numbers(state: Any) -> Any:
    """Convert numpy's numbers, which a hand-written schedule may leave in a state, and `torch.load` refuses."""
    return tree_map_only(np.generic, lambda number: number.item(), state)


def pack(stepper: Stepper, transport: ElasticTransport, shared: Sequence[Stateful]) -> State:
    """Return this worker's state. It includes the optimizers, because AllReduce needs them equal on all workers."""
    boundary = stepper.boundary("steps()")
    state = snapshot.capture(transport, stepper.method.algorithm, boundary.state, boundary.steps, stepper.exchanges)
    states = [each.state_dict() for each in (*stepper.inner.optimizers, *shared)]
    return state | {
        "weights": own_weights(stepper)[:2],
        "states": _without_mesh(plain_numbers(states)),
        "strays": [each.detach() for each in stepper.reduction.wrappers.strays()],  # DDP would keep them equal
        "buffers_are_due": stepper.reduction.buffers.are_due,
    }


def adopt(stepper: Stepper, transport: ElasticTransport, shared: Sequence[Stateful], saved: State) -> None:
    """Continue from a state that `pack` has returned."""
    weights = Weights(*tree_map_only(Tensor, lambda x: x.to(stepper.flat.device, copy=True), saved["weights"]))
    weights.put_into(stepper.flat)
    for stray, value in zip(stepper.reduction.wrappers.strays(), saved["strays"], strict=True):
        stray.copy_(value)
    stepper.reduction.buffers.are_due = saved["buffers_are_due"]
    load_states(stepper, shared, saved["states"])
    state = snapshot.restore(transport, stepper.method.algorithm, saved, weights.x)
    stepper.start(Boundary(state, None, stepper.worker.step))


def load_states(stepper: Stepper, shared: Sequence[Stateful], states: Sequence[Any]) -> None:
    optimizers, states = stepper.inner.optimizers, _with_mesh(states, stepper.flat.parameters[0])
    copies = [*states[: len(optimizers)], *copy.deepcopy(states[len(optimizers) :])]  # an object may change its state
    for each, own in zip((*optimizers, *shared), copies, strict=True):
        each.load_state_dict(own)


def _without_mesh(states: Any) -> Any:
    """Describe FSDP2's tensors without their process group, which another worker does not have."""

    def plain(x: Any) -> Any:
        if not is_sharded(x):
            return x
        return {SHARD: (local(x), [getattr(each, "dim", None) for each in x.placements], [*x.shape], x.stride())}

    return tree_map_only(Tensor, plain, states)


def _with_mesh(states: Any, parameter: Any) -> Any:
    if not is_sharded(parameter):
        return states
    from torch.distributed.tensor import DTensor, Replicate, Shard

    def is_shard(value: Any) -> bool:
        return isinstance(value, dict) and SHARD in value

    def sharded(value: Any) -> Tensor:
        own, dims, shape, stride = value[SHARD]
        placements = [Replicate() if dim is None else Shard(dim) for dim in dims]
        return DTensor.from_local(own, parameter.device_mesh, placements, shape=torch.Size(shape), stride=stride)

    return tree_map_only(is_shard, sharded, states, is_leaf=is_shard)


def newest_of_all(transport: ElasticTransport, own: State) -> State:
    """Return the state with the most steps, or the first worker's among equals. All members must call this."""
    group = transport.local
    torch.save(group.to_send(own), file := io.BytesIO())
    content = torch.frombuffer(file.getbuffer(), dtype=torch.uint8)
    while True:
        offers = transport.sum_now(torch.tensor([own["counters"][0], len(content)]), "gather", step=0).rows()
        donor = max(group.common(offers, transport.worker.everyone.ranks), key=lambda rank: int(offers[rank][0]))
        part = content if donor == transport.worker.rank else content.new_zeros(int(offers[donor][1]))
        _, total, present = transport.sum_now(part, step=0)  # a sum survives failures
        if group.all(donor in present):
            return group.received(torch.load(io.BytesIO(total.numpy().data), map_location="cpu", weights_only=True))
