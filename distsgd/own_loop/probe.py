"""Finds out how an optimizer behaves, by trying a small twin of it.

Methods assume that an optimizer is local, continues from the current weights, and needs one gradient per step. A list
of the classes that do not would never be complete. The twin has the optimizer's attributes, with a corner of each
tensor. Its steps change nothing in the script.
"""

import copy
import enum
import inspect
import random
import warnings
from collections import OrderedDict
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from types import FunctionType, MethodType
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from distsgd.own_loop.flat_model import local
from distsgd.own_loop.traffic import foreign_collectives
from distsgd.runner.torch_shortcuts import is_torchs

CORNER = 8  # the twin's tensors have at most this length in each dimension
STEPS = 12  # enough to see a copy pull the weights back: Lookahead does so every 5 or 6 steps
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


def behaviour_of(optimizer: Optimizer, worker: Collection[int], device: torch.device) -> Behaviour:
    """All processes must call this, because the twin may communicate. `worker` holds the ranks of this worker."""
    found = Behaviour(is_known=is_torchs(optimizer))
    if found.is_known:
        return found
    found.takes_closure = _takes_closure(optimizer)
    before, python_random = foreign_collectives(worker), random.getstate()
    with (
        suppress(Exception),  # the twin of an unusual optimizer may fail in any way
        warnings.catch_warnings(action="ignore"),
        torch.random.fork_rng([device] if device.type == "cuda" else []),
        torch.compiler.set_stance("force_eager"),
    ):
        twin = Twin(optimizer)
        twin.step()
        found.calls_closure = twin.calls_closure
        if foreign_collectives(worker) == before:
            twin.run()  # some make their copy late, or begin with steps that do nothing
            enough = 0.9 if holds_a_copy(twin.optimizer) else 0.2  # a constraint may take back a part too
            if twin.kept_share_of_a_move(()) < enough:
                found.master_keys = twin.master_keys()
                found.undoes_moves = twin.kept_share_of_a_move(found.master_keys) < enough
            found.is_known = True
    random.setstate(python_random)
    found.communicates = foreign_collectives(worker) != before
    return found


def _takes_closure(optimizer: Optimizer) -> bool:
    first = [*inspect.signature(type(optimizer).step).parameters][1:2]
    return first in (["closure"], ["args"])


def update_masters(optimizer: Optimizer, keys: Collection[str]) -> None:
    """Give the optimizer's copies the current weights. Those that round to the weight keep their further digits."""
    for parameter, state in optimizer.state.items() if keys else ():
        for master in (local(state[key]) for key in keys if key in state):
            weights = local(parameter)
            master.copy_(torch.where(master.to(weights.dtype) == weights, master, weights))


def holds_a_copy(optimizer: Optimizer) -> bool:
    """Return whether the optimizer keeps a tensor that is close to its largest parameter, or to all in one vector."""
    parameters = [each for group in optimizer.param_groups for each in group["params"] if each.requires_grad]
    largest, total = max(parameters, key=Tensor.numel), sum(local(each).numel() for each in parameters)
    for tensor in map(local, _tensors_in(optimizer, {*map(id, parameters)})):
        weights = local(largest if tensor.numel() == local(largest).numel() else parameters[0])
        if tensor.is_floating_point() and tensor.numel() in (local(largest).numel(), total):
            theirs, ours = (each.flatten()[: min(1024, weights.numel())].cpu().double() for each in (tensor, weights))
            if (theirs - ours).norm() < ours.norm() / 2:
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
        groups = self.optimizer.param_groups
        self.parameters: list[Tensor] = [each for group in groups for each in group["params"] if each.requires_grad]
        self._idle = [torch.arange(each.numel(), device=each.device).view_as(each) % 2 == 1 for each in self.parameters]
        for group in groups:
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

    def run(self) -> None:
        for _ in range(STEPS):
            self.step()

    def _backward(self) -> Tensor:
        for parameter, idle in zip(self.parameters, self._idle, strict=True):
            parameter.grad = torch.randn_like(parameter).masked_fill_(idle, 0)
        return torch.ones((), device=self.parameters[0].device)

    def _weights(self) -> Tensor:
        return torch.cat([each.detach().flatten() for each in self.parameters])

    def master_keys(self) -> tuple[str, ...]:
        def is_master(value: object, weights: Tensor) -> bool:
            return isinstance(value, Tensor) and torch.equal(value.to(weights.dtype), weights)

        entries = [(key, value, each) for each in self.parameters for key, value in self.optimizer.state[each].items()]
        return tuple({key for key, *_ in entries} - {key for key, *pair in entries if not is_master(*pair)})

    def kept_share_of_a_move(self, master_keys: Collection[str]) -> float:
        """Move the weights as an average would, and return how much of that is left some steps later."""
        start = self._weights()
        for parameter, idle in zip(self.parameters, self._idle, strict=True):
            parameter.detach().add_(idle, alpha=MOVE)
        update_masters(self.optimizer, master_keys)
        self.run()
        moved = (self._weights() - start)[torch.cat([*map(torch.flatten, self._idle)])]
        return float(moved.real.float().mean()) / MOVE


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
    else:
        raise TypeError(type(value))
    return made[id(value)]
