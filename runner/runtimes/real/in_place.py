"""Optimizer steps on the model itself, as a hand-written loop takes them, if the method allows it.

The gradient stays where the backward pass or DDP's buckets hold it, and x changes in place. That saves two copies of
the model per step. `InPlaceSteps` is a speed-up for GPUs, and goes layer by layer. That rounds differently from the
flat step, so other runs with a large model use `step_in_pieces`, which has the flat step's bits.
"""

from collections.abc import Sequence
from typing import Any, Self, cast

import torch
from torch import Tensor

from distsgd.algorithms.compression.scattered import Scattered
from distsgd.algorithms.worker import Vector
from distsgd.core.torch_shortcuts import bare_step, without_compiler
from distsgd.runner.layered import AdamW
from distsgd.runner.problems.optimizer import LocalOptimizer, clipping_factor
from distsgd.runner.problems.pieces import pieces_of
from distsgd.runner.problems.problem import Problem

IN_THE_MODEL = cast("Vector", object())
"""Stands for the gradient in the parameters' `grad`. A method with `steps_in_place` only passes it to `descend`."""
SGD, Adam = torch.optim.SGD, torch.optim.Adam
BY_LAYER: dict[type, Any] = {SGD: SGD, Adam: Adam, torch.optim.AdamW: torch.optim.AdamW, AdamW: torch.optim.AdamW}


@torch.no_grad()
def step_in_pieces(flat: LocalOptimizer, x: Tensor, g: Scattered, *, forgets: bool = False) -> Tensor:
    """Take the flat optimizer's step in place, and return x. This uses up g. If it `forgets`, its state stays."""
    if flat.clip_norm is not None:
        # The bits of a norm depend on the layout, so it needs the gradient in one vector. x lends its memory.
        _swap(x, g.tensors)
        factor = clipping_factor(x, flat.clip_norm)
        _swap(x, g.tensors)
        for part in g.tensors:
            part.mul_(factor)
    flat.descend_in_pieces(x, g, forgets=forgets)
    g.tensors = ()  # its handle lives until the method's next await
    return x


def _swap(x: Tensor, parts: Sequence[Tensor]) -> None:
    for one, other in zip(x.split([*map(len, parts)]), parts, strict=True):
        for piece in pieces_of(len(one)):
            kept = one[piece].clone()
            one[piece] = other[piece]
            other[piece] = kept


class InPlaceSteps:
    """A second optimizer over the model's layers. Its state consists of views of the flat optimizer's state.

    So checkpoints, schedules and `forget` only need to know the flat optimizer.
    """

    @without_compiler()
    def __init__(self, flat: LocalOptimizer, problem: Problem) -> None:
        self.flat, self.problem = flat, problem
        decays = [flat.by_layer is None or layer.decays for layer in problem.layers]
        groups = [
            {"params": [p for p, own in zip(problem.parameters, decays, strict=True) if own == each], "decays": each}
            for each in dict.fromkeys(decays)
        ]
        self.by_layer = BY_LAYER[type(flat.optimizer)](groups, fused=True)
        self._step = bare_step(type(self.by_layer))
        self._shared: dict[str, Tensor] | None = None  # the flat state that the layers have views of

    @classmethod
    def of(cls, flat: LocalOptimizer, problem: Problem) -> Self | None:
        """Return None for an optimizer that cannot work layer by layer."""
        return cls(flat, problem) if flat.is_fused and type(flat.optimizer) in BY_LAYER else None

    @torch.no_grad()
    def descend(self, x: Vector) -> Vector:
        flat, problem = self.flat, self.problem
        state = flat.optimizer.state.get(flat.parameter)
        if state is None:  # at the start and after `forget`, one flat step creates it
            self.by_layer.state.clear()  # frees the state that was forgotten
            self._shared = None
            return step_in_pieces(flat, x, problem.take_gradient())
        if state is not self._shared:
            self._share(state)
        problem.look_at(x)  # push-sum takes the gradient at another point, and a forward pass may move the parameters
        if flat.clip_norm is not None:
            torch.nn.utils.clip_grad_norm_(problem.parameters, flat.clip_norm)
        [settings] = flat.optimizer.param_groups
        for group in self.by_layer.param_groups:
            group.update(settings, params=group["params"], weight_decay=group["decays"] * settings["weight_decay"])
        self._step(self.by_layer)
        if self._shared and "step" in self._shared:
            self._shared["step"] += 1
        for parameter in problem.parameters:
            parameter.grad = None
        flat.count_step()
        return x

    def look_again(self) -> None:
        """Call this after the flat optimizer has taken steps of its own."""
        self._shared = None

    def _share(self, state: dict[str, Tensor]) -> None:
        self._shared, parameters = state, self.problem.parameters
        for name, value in state.items():
            pieces = [value.clone() for _ in parameters] if name == "step" else self.problem.views(value)
            for parameter, piece in zip(parameters, pieces, strict=True):
                self.by_layer.state[parameter][name] = piece
