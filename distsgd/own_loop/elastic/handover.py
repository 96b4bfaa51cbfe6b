"""The state that one worker hands to another between two steps."""

import copy
from collections.abc import Sequence
from typing import Any, Protocol, TypeGuard

import numpy as np
from torch import nn
from torch.optim import Optimizer
from torch.utils._pytree import tree_map_only

from distsgd.algorithms.compression.encoding import Compression, Memory
from distsgd.core.elastic import snapshot
from distsgd.core.elastic.guard import Model
from distsgd.core.elastic.newest import ORIGIN
from distsgd.core.elastic.packing import State
from distsgd.core.elastic.rounds import Vectors, vectors_of
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.survival import replays
from distsgd.core.torch_shortcuts import is_torchs
from distsgd.errors import ConfigError
from distsgd.own_loop.elastic import scalers
from distsgd.own_loop.elastic.ownership import Ownership
from distsgd.own_loop.elastic.side_state import SideState
from distsgd.own_loop.mean_model.averaging import Weights, own_weights
from distsgd.own_loop.method import AUTO
from distsgd.own_loop.stepper import Boundary, Stepper
from distsgd.own_loop.storage.earlier_rule import continuing
from distsgd.own_loop.storage.placing import on_gpu, placed, with_own_switches
from distsgd.own_loop.storage.sharded_states import with_mesh, without_mesh


class Stateful(Protocol):
    """A scheduler, a GradScaler, or anything else that a checkpoint would hold."""

    def state_dict(self) -> Any: ...

    def load_state_dict(self, state: Any, /) -> Any: ...


def plain_numbers(state: Any) -> Any:
    """Convert numpy's numbers, which a hand-written schedule may leave in a state, and `torch.load` refuses."""
    return tree_map_only(np.generic, lambda number: number.item(), state)


class Handover:
    """What the `Lifecycle` needs of a user's loop. `settings` must be the same on all workers."""

    def __init__(self, stepper: Stepper, settings: dict[str, object]) -> None:
        self.stepper, self.settings = stepper, settings
        self.shared: Sequence[Stateful] = ()
        self.side = SideState(stepper)
        self.ownership: Ownership | None = None

    def state(self, is_light: bool = False) -> State:
        """Return this worker's state without copying it. A light one leaves the receiver its own optimizer's state."""
        stepper, transport = self.stepper, self.stepper.reduction.transport
        assert transport is not None
        stepper.settle()
        boundary, algorithm = stepper.boundary("steps()"), stepper.method.algorithm
        state = snapshot.capture(transport, algorithm, boundary.state, boundary.steps, stepper.exchanges, is_light)
        x = None if "vectors" in state else boundary.equal_to(own_weights(stepper).x)
        states = [
            each.state_dict() | {"state": {}} if self._stays(each, is_light) else each.state_dict()
            for each in self._objects
        ]
        return {
            **self.rules(),
            **state,
            "is_light": is_light,
            "weights": (x, stepper.flat.statistics(), self.side.changed_frozen()),
            "states": without_mesh(plain_numbers(states)),
            "on_gpu": [*map(on_gpu, self._objects, states)],
            "scalers": [each.state_dict() for each in scalers.enabled(self.shared)],
            "strays": [each.detach() for each in stepper.reduction.wrappers.strays()],  # DDP would keep them equal
            "buffers_are_due": stepper.reduction.buffers.are_due,
            ORIGIN: stepper.worker.origin,
            **({"floor": stepper.shares.floor} if stepper.shares.is_used else {}),
            **({"owner": self.ownership.rank} if self.ownership else {}),
            "side": self.side.state_dict(),
            "settings": self.settings,
        }

    def light_state(self) -> State:
        return self.state(is_light=True)

    def model(self) -> Model:
        return own_weights(self.stepper)[:2]

    def rules(self) -> State:
        return {AUTO: self.stepper.chooser and self.stepper.chooser.state(), "method": self.stepper.method.description}

    def method_in(self, rules: State) -> tuple[Any, Compression | None]:
        chooser = self.stepper.chooser
        method = continuing(chooser.method_in(rules[AUTO]) if chooser else self.stepper.method, rules["method"])
        return method.algorithm, method.compression

    def own_vectors(self) -> Vectors:
        if not replays(self.stepper.method.algorithm):
            return {}
        state = self.stepper.boundary("steps()").state
        return {"x": self.stepper.flat.read()} if state is None else vectors_of(state)

    @property
    def _objects(self) -> list[Stateful]:
        return [*self.stepper.inner.optimizers, *scalers.without(self.shared)]

    def _stays(self, each: Stateful, is_light: bool) -> bool:
        """Torch's optimizers can go on from any state of their own. Another one may hold weights, or a schedule."""
        return is_light and any(each is own and is_torchs(own) for own in self.stepper.inner.optimizers)

    def make_room(self, is_light: bool) -> None:
        """Drop the gradients, the method's state and whatever else `adopt` replaces instead of overwriting it."""
        self.stepper.release()
        self.drop_gradients()
        for each in self._objects:
            if _loads_like_torch(each) and not self._stays(each, is_light):  # another might copy into the old state
                each.state.clear()

    def drop_gradients(self) -> None:
        self.stepper.reduction.reset()  # its buckets hold them
        self.stepper.flat.swap_gradients([None] * len(self.stepper.flat.parameters))

    def adopt(self, transport: ElasticTransport, saved: State, feedback: dict[str, Memory] | None) -> None:
        """Continue from a `state`. This takes its tensors out of `saved`. The error `feedback` is this worker's own."""
        stepper, worker = self.stepper, self.stepper.worker
        stepper.reduction.reset()
        self.side.load_state_dict(saved.pop("side"))
        _check_strays(stepper, len(saved["strays"]))
        if stepper.chooser:
            stepper.chooser.restore(saved[AUTO])
        stepper.continue_training(saved["method"])
        transport.membership.step = saved["counters"][0]
        is_light = saved["is_light"]
        is_unfit = worker.faults.is_spoiled or worker.origin != saved[ORIGIN]
        if is_light and (is_unfit or stepper.method.declares("momentum", "reset")):
            stepper.inner.forget()
        worker.origin = transport.membership.activity.origin = saved[ORIGIN]
        worker.saved_with = None
        weights = Weights(*saved.pop("weights"))
        if "vectors" in saved:
            weights = weights._replace(x=saved["vectors"]["x"])
        weights.put_into(stepper.flat)
        for stray, value in zip(stepper.reduction.wrappers.strays(), saved.pop("strays"), strict=True):
            stray.copy_(value)
        stepper.reduction.buffers.are_due = saved["buffers_are_due"]
        for scaler, scale in zip(scalers.enabled(self.shared), saved["scalers"], strict=False):
            scaler.load_state_dict(scale)
        states = with_mesh(saved.pop("states"), stepper.flat.parameters[0])
        for each, own, paths in zip(self._objects, states, saved["on_gpu"], strict=True):
            kept = dict(each.state) if isinstance(each, Optimizer) and self._stays(each, is_light) else {}
            _load(each, placed(each, with_own_switches(each, own), stepper.flat.device, paths))
            if kept and isinstance(each, Optimizer):
                each.state.update(kept)
        del states
        state = snapshot.restore(transport, stepper.method.algorithm, saved, weights.x)
        del weights
        stepper.start(Boundary(state, feedback, worker.step))


def _check_strays(stepper: Stepper, theirs: int) -> None:
    """A machine of one process may have no DDP wrapper, and then nothing averages these parameters."""
    if (own := len(stepper.reduction.wrappers.strays())) != theirs:
        stepper.close()  # otherwise the others would wait for this worker
        problem = f"DDP averages {own} parameters of other optimizers here, but {theirs} on another worker"
        remedy = "give DistributedOptimizer all optimizers, freeze what none trains, or use DDP on all workers"
        raise ConfigError("model", ..., problem, remedy)


def _loads_like_torch(each: Stateful) -> TypeGuard[Optimizer]:
    return isinstance(each, Optimizer) and type(each).load_state_dict is Optimizer.load_state_dict


def _load(each: Stateful, state: Any) -> None:
    """Torch would replace an optimizer's groups, but the script may have kept one to set its learning rate."""
    groups = each.param_groups if _loads_like_torch(each) else []
    each.load_state_dict(state)
    if _loads_like_torch(each):
        for group, loaded in zip(groups, map(dict, each.param_groups), strict=True):
            group.clear()
            group.update(loaded)
        each.param_groups = groups


def states_of(stepper: Stepper, shared: Sequence[Stateful]) -> list[Any]:
    """Return what `load_states` needs to undo changes between two steps. Optimizers keep their tensors until a step."""
    objects = *stepper.inner.optimizers, *shared
    return [each.state_dict() if isinstance(each, Optimizer) else copy.deepcopy(each.state_dict()) for each in objects]


def load_states(stepper: Stepper, shared: Sequence[Stateful], states: Sequence[Any]) -> None:
    for each, own in zip((*stepper.inner.optimizers, *shared), states, strict=True):
        _load(each, own if isinstance(each, Optimizer | nn.Module) else copy.deepcopy(own))  # it may change it
