"""Finds out how an optimizer behaves, by trying a small twin of it.

Methods assume that an optimizer is local, continues from the current weights, and needs one gradient per step. A list
of the classes that do not would never be complete. The twin has the optimizer's attributes, with a corner of each
tensor. Its steps change nothing in the script.
"""

import copy
import enum
import random
import warnings
from collections import OrderedDict
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from distsgd.algorithms.devices import widest
from distsgd.core.conf.build import parameters_of
from distsgd.core.torch_shortcuts import is_torchs
from distsgd.own_loop.diagnosis.traffic import Silence
from distsgd.own_loop.script import random_states
from distsgd.own_loop.script.flat_model import local

CORNER = 8  # the twin's tensors have at most this length in each dimension
STEPS, PATIENCE = 12, 5  # a twin with a copy gets 5 times as many steps, because Lookahead uses it only now and then
LR, MOVE = 1e-4, 0.25  # the twin's own steps are small against the move
CONSTANTS = (type(None), int, float, complex, str, bytes, type, enum.Enum, torch.dtype, torch.device, torch.Size)


@dataclass
class Behaviour:
    communicates: bool = False  # with other workers
    takes_closure: bool = False
    calls_closure: bool = False  # it needs gradients at other weights, as sharpness-aware minimization does
    master_keys: tuple[str, ...] = ()  # the entries of its state that equal the weights, and that it continues from
    undoes_moves: bool = False  # it returns to its own weights, even if the masters are moved too
    is_known: bool = True
    may_be_constraint: bool = field(default=False, kw_only=True)  # it undoes moves, but no copy was found


def behaviour_of(optimizer: Optimizer, worker: Collection[int], device: torch.device) -> Behaviour:
    """Try an optimizer's twin. `worker` holds the ranks of this worker."""
    found = Behaviour(is_known=is_torchs(optimizer) or is_bitsandbytes(optimizer))
    if found.is_known:
        return found
    found.takes_closure, silence = _takes_closure(optimizer), Silence(worker)
    with suppress(Exception), _without_traces(device):  # the twin of an unusual optimizer may fail in any way
        twin = Twin(optimizer)
        with silence:
            twin.run(2)
        if silence.has_skipped:  # its further steps would really communicate
            return found
        found.calls_closure = twin.calls_closure
        twin.run(STEPS)  # some make their copy late, or begin with steps that do nothing
        has_copy = holds_a_copy(twin.optimizer)
        if twin.undoes_a_move(()):
            found.master_keys = tuple(sorted(twin.master_keys))
            found.undoes_moves = not found.master_keys or twin.undoes_a_move(found.master_keys)
            found.may_be_constraint = found.undoes_moves and not has_copy
        found.is_known = True
    found.communicates = silence.was_broken
    return found


def is_bitsandbytes(optimizer: Optimizer) -> bool:
    """These are all ordinary. A twin would be unsafe: their kernels would read beyond a corner of their tables."""
    return type(optimizer).__module__.startswith("bitsandbytes.optim.")


@contextmanager
def _without_traces(device: torch.device) -> Iterator[None]:
    """Leave no warning, no compiled code, and all random generators as they were."""
    before = random_states.read(device)
    try:
        with warnings.catch_warnings(action="ignore"), torch.compiler.set_stance("force_eager"):
            yield
    finally:
        random_states.restore(before, device)


def _takes_closure(optimizer: Optimizer) -> bool:
    first = [*parameters_of(type(optimizer).step)][1:2]
    return first in (["closure"], ["args"])


def update_masters(optimizer: Optimizer, keys: Collection[str]) -> None:
    """Give the optimizer's copies the current weights. Those that round to the weight keep their further digits."""
    for parameter, state in optimizer.state.items() if keys else ():
        for master in (local(state[key]) for key in keys if key in state):
            weights = local(parameter)
            master.copy_(torch.where(master.to(weights.dtype) == weights, master, weights))


def holds_a_copy(optimizer: Optimizer) -> bool:
    """Return whether the optimizer keeps a tensor that is close to a parameter, or to all of them in one vector."""
    parameters = [each for group in optimizer.param_groups for each in group["params"] if each.requires_grad]
    seen, total = {*map(id, parameters)}, sum(local(each).numel() for each in parameters)
    pairs = [(x, each) for each in parameters for x in _tensors_in(optimizer.state.get(each), seen)]
    largest = max(parameters, key=Tensor.numel)
    pairs += [(x, parameters[0] if x.numel() == total else largest) for x in _tensors_in(optimizer, seen)]
    for tensor, weights in ((local(x), local(each)) for x, each in pairs):
        if tensor.is_floating_point() and tensor.numel() in (weights.numel(), total):
            theirs, ours = (each.flatten()[: min(1024, weights.numel())].cpu().double() for each in (tensor, weights))
            if len(ours) > 1 and (theirs - ours).norm() < ours.norm() / 2:
                return True
    return False


def _tensors_in(value: Any, seen: set[int]) -> Iterator[Tensor]:
    if id(value) in seen:
        return
    seen.add(id(value))
    if isinstance(value, Tensor):
        yield value
    value = vars(value) if isinstance(value, Optimizer) else value
    for each in value.values() if isinstance(value, dict) else value if isinstance(value, list | tuple) else ():
        yield from _tensors_in(each, seen)


class Twin:
    """Its gradients are zero at every second weight. Only a copy can pull those back after a move."""

    def __init__(self, optimizer: Optimizer) -> None:
        self.optimizer: Optimizer = _shrunk(optimizer, {})
        self.calls_closure = False
        self._is_master: dict[str, bool] = {}
        groups = self.optimizer.param_groups
        self.parameters: list[Tensor] = [each for group in groups for each in group["params"] if each.requires_grad]
        self._idle = [torch.arange(each.numel(), device=each.device).view_as(each) % 2 == 1 for each in self.parameters]
        counters = {key: x for key, x in self.optimizer.defaults.items() if type(x) in (int, float) and x == 0}
        for group in groups:
            group.update(counters)  # a schedule-free optimizer pulls less and less towards its copy
            if group.get("lr") is not None:
                group["lr"] = group["lr"] * 0 + LR  # it may be a tensor
            if "weight_decay" in group:
                group["weight_decay"] = 0.0
        getattr(self.optimizer, "train", lambda: None)()

    def step(self) -> None:
        start, calls = self._weights(), 0

        def closure() -> Tensor:
            nonlocal calls
            calls += 1
            self.calls_closure |= calls > 1 or not torch.equal(self._weights(), start)
            return self._backward()

        self._backward()
        self.optimizer.step(*[closure] * _takes_closure(self.optimizer))  # type: ignore[arg-type]

    def run(self, steps: int) -> None:
        for _ in range(steps):
            self.step()
            for weights in self.parameters:
                for key, value in self.optimizer.state.get(weights, {}).items():
                    if self._is_master.setdefault(key, True):
                        self._is_master[key] = isinstance(value, Tensor) and torch.equal(value.to(weights), weights)

    def _backward(self) -> Tensor:
        for parameter, idle in zip(self.parameters, self._idle, strict=True):
            parameter.grad = torch.randn_like(parameter).masked_fill_(idle, 0)
        return torch.ones((), device=self.parameters[0].device)

    def _weights(self) -> Tensor:
        return torch.cat([each.detach().flatten() for each in self.parameters])

    @property
    def master_keys(self) -> set[str]:
        """The entries of the state that have equalled the weights after every step."""
        return {key for key, is_master in self._is_master.items() if is_master}

    def undoes_a_move(self, master_keys: Collection[str]) -> bool:
        """Move the weights as an average would, and see how much of that is left some steps later."""
        has_copy, starts = holds_a_copy(self.optimizer), self._idle_weights()
        for parameter, idle in zip(self.parameters, self._idle, strict=True):
            parameter.detach().add_(idle, alpha=MOVE)
        moved = self._idle_weights()
        update_masters(self.optimizer, master_keys)
        for _ in range(PATIENCE if has_copy else 1):
            self.run(STEPS)
            kept = (self._idle_weights() - starts) / (moved - starts)
            if kept.min() < 0.98 if has_copy else kept.mean() < 0.2:  # a constraint may take back a part too
                return True
        return False

    def _idle_weights(self) -> Tensor:
        pairs = zip(self.parameters, self._idle, strict=True)
        return torch.stack([widest(each.detach()[idle].real).mean() for each, idle in pairs if each.numel() > 1])


def _shrunk(value: Any, made: dict[int, Any]) -> Any:
    """Copy an optimizer with a corner of each tensor. Raise TypeError for a part that may lead back to the original."""
    if id(value) in made:
        return made[id(value)]
    if isinstance(value, CONSTANTS) or (isinstance(value, FunctionType) and not value.__closure__):
        return value
    if isinstance(value, Tensor):
        corner = local(value)[(slice(CORNER),) * value.dim()].clone(memory_format=torch.contiguous_format)
        made[id(value)] = torch.nn.Parameter(corner, value.requires_grad) if value.requires_grad else corner
    elif isinstance(value, Optimizer):
        made[id(value)] = twin = object.__new__(type(value))
        for name, each in vars(value).items():
            if name != "step":  # a scheduler has replaced it with a function that steps the original
                vars(twin)[name] = OrderedDict() if name.endswith("_hooks") else _shrunk(each, made)
    elif isinstance(value, dict):
        made[id(value)] = twin_dict = copy.copy(value)
        twin_dict.clear()
        twin_dict.update({_shrunk(key, made): _shrunk(each, made) for key, each in value.items()})
    elif type(value) in (list, tuple, set):
        made[id(value)] = type(value)(_shrunk(each, made) for each in value)
    elif isinstance(value, torch.Generator | random.Random):
        made[id(value)] = copy.deepcopy(value)
    elif isinstance(value, MethodType):
        made[id(value)] = MethodType(value.__func__, _shrunk(value.__self__, made))
    elif _holds_only_settings(value):
        made[id(value)] = copy.copy(value)
    else:
        raise TypeError(type(value))
    return made[id(value)]


def _holds_only_settings(value: Any) -> bool:
    """Return whether this is a plain object with constants as attributes."""
    kind: Any = type(value)
    is_plain = (kind is SimpleNamespace or kind.__new__ is object.__new__) and hasattr(value, "__dict__")
    holds_more = hasattr(value, "__slots__") or hasattr(value, "__del__")
    return is_plain and not holds_more and all(isinstance(each, CONSTANTS) for each in vars(value).values())
