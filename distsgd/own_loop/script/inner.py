"""The user's optimizers, as the function (x, g) -> new x that methods call."""

import warnings
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, cast

import torch
from torch import Tensor, optim

from distsgd.algorithms.worker import Vector
from distsgd.core.torch_shortcuts import quick_step, version
from distsgd.errors import ConfigError
from distsgd.own_loop.diagnosis.traffic import foreign_collectives
from distsgd.own_loop.script.closures import Closure
from distsgd.own_loop.script.flat_model import FlatModel
from distsgd.own_loop.script.probe import Behaviour, holds_a_copy, update_masters

DECAY_GRADIENTS = (optim.SGD, optim.Adam, optim.Adagrad, optim.RMSprop, optim.Adamax, optim.NAdam, optim.RAdam)
"""These add the weight decay to the gradient, unless a group sets `decoupled_weight_decay`, as AdamW does."""
WATCHED_STEPS = 3  # an optimizer that could not be tried beforehand is watched in its first steps
USE_LOCAL = 'use its local version (AdamW for ZeRO, torch.optim.Muon for a distributed Muon), or method="allreduce"'


def communicating(optimizer: optim.Optimizer) -> ConfigError:
    problem = "communicates between workers, so it needs the same gradient on all of them, and they have their own"
    return ConfigError("optimizer", type(optimizer).__name__, problem, USE_LOCAL)


def with_own_weights(optimizer: optim.Optimizer, keeps: str) -> ConfigError:
    remedy = 'use an optimizer such as AdamW, or method="allreduce", which can also compress'
    problem = f"{keeps} the weights from its own copy, which undoes the workers' averaging"
    return ConfigError("optimizer", type(optimizer).__name__, problem, remedy)


class Inner:
    """Takes the place of the runner's `LocalOptimizer`. The user's loop does the clipping and the scheduling.

    `stay_inside` holds the ranks of this worker, if workers have their own gradients and weights.
    """

    def __init__(
        self,
        optimizers: Sequence[optim.Optimizer],
        flat: FlatModel,
        in_place: bool,
        behaviours: Sequence[Behaviour],
        stay_inside: Collection[int] | None,
    ) -> None:
        self.optimizers, self.flat, self.in_place, self.stay_inside = optimizers, flat, in_place, stay_inside
        self.behaviours = behaviours
        self.calls_closure = any(each.calls_closure for each in self.behaviours)
        self.closure: Closure | None = None  # of this step
        self.descents = self._taken = 0
        self._steps = [*map(quick_step, optimizers)]  # the profiler and global hooks already see the outer step
        self._own: tuple[Vector, int] | None = None  # the vector that equals the parameters' `.grad`, and its version
        self.is_empty = False  # this step has no gradient
        self._has_warned = False  # that an optimizer communicates
        self._missing: list[Tensor] = []  # parameters that have a gradient only for this step
        self._placeholder = torch.empty(0)
        self._writes = -1  # the model's count when the optimizers' master weights were last updated

    @property
    def groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self.optimizers for group in optimizer.param_groups]

    @property
    def lr(self) -> float:
        """The largest learning rate of any parameter group."""
        return max(float(group.get("lr") or 0.0) for group in self.groups)

    def gradient(self, is_read: bool, is_empty: bool) -> Vector:
        """Return this step's gradient, or a placeholder if the method only passes it back to `descend`.

        An empty step has a zero gradient, and `descend` along it does nothing.
        """
        g = self._placeholder if not is_read else torch.zeros_like(self.flat.home) if is_empty else self.flat.gradient()
        self._own, self.is_empty = (g, version(g)), is_empty
        return g

    def scattered_gradient(self) -> Any:
        """Return this step's gradient where it lies. The step then follows what is written to it."""
        for parameter in self.flat.parameters if self.is_empty else ():
            parameter.grad = None
        self._missing = [each for each in self.flat.parameters if each.grad is None]
        self._own, self.is_empty = (g := cast("Vector", self.flat.scattered_gradient()), version(g)), False
        return g

    def is_own(self, g: Vector) -> bool:
        """Return whether g stands for the parameters' present gradients."""
        return self._own is not None and self._own[0] is g and self._own[1] == version(g)

    def descend(self, x: Vector, g: Vector, prepared: bool = False) -> Vector:
        is_own = self.is_own(g)
        self._own = None
        self.show_for_step(x)
        if not is_own:
            may_change_g = not all(group.get("fused") for group in self.groups)
            own = self.flat.swap_gradients(self.flat.as_gradients(g, copy=may_change_g))
            self.step(prepared)
            self.flat.swap_gradients(own)
        elif not self.is_empty:
            self.step(prepared)
        while self._missing:
            self._missing.pop().grad = None
        return self.flat.lend()

    def show_for_step(self, x: Vector) -> None:
        """Put x into the model, so that the optimizers may change it."""
        self.descents += 1
        self.flat.show(x)
        if not self.in_place:
            self.flat.end_loan()

    def update_masters(self) -> None:
        """Pass the method's changes on to optimizers that keep master weights."""
        if self._writes != self.flat.writes:
            self._writes = self.flat.writes
            for optimizer, behaviour in zip(self.optimizers, self.behaviours, strict=True):
                update_masters(optimizer, behaviour.master_keys)

    def step(self, prepared: bool = False) -> None:
        """Step along the parameters' present gradients."""
        self.update_masters()
        settings = self._already_applied() if prepared else []
        for group, key, value in settings:
            group[key] = type(value)(0)
        self._taken += 1
        for optimizer, step, behaviour in zip(self.optimizers, self._steps, self.behaviours, strict=True):
            closure = []
            if self.closure is not None and behaviour.takes_closure:
                closure.append(self.closure.again if behaviour.calls_closure else self.closure.replay_for(optimizer))
            if self._taken <= WATCHED_STEPS and self.stay_inside is not None and not behaviour.is_known:
                self._watched_step(optimizer, partial(step, *closure), self.stay_inside)
            else:
                step(*closure)
        for group, key, value in settings:
            group[key] = value

    def _watched_step(self, optimizer: optim.Optimizer, step: Callable[[], Any], worker: Collection[int]) -> None:
        before = foreign_collectives(worker)
        step()
        if foreign_collectives(worker) != before:
            if hasattr(optimizer, "consolidate_state_dict"):  # like ZeRO, it divides the parameters among the ranks
                raise communicating(optimizer)
            if not self._has_warned:
                self._has_warned = True
                warnings.warn(
                    f"{type(optimizer).__name__} seems to communicate between workers, which have their own gradients. "
                    f"That is fine for a statistic, such as a norm. If it divides its work among them, {USE_LOCAL}",
                    stacklevel=2,
                )
        if self._taken == WATCHED_STEPS and holds_a_copy(optimizer):
            warnings.warn(str(with_own_weights(optimizer, "may rebuild")), stacklevel=2)

    def _already_applied(self) -> list[tuple[dict[str, Any], str, Any]]:
        """Return the settings that `prepared` has taken care of, with their groups."""
        decays = [(group, "weight_decay", group["weight_decay"]) for group in self._decaying_gradients()]
        return decays + [(group, "maximize", True) for group in self.groups if group.get("maximize")]

    def _decaying_gradients(self) -> list[dict[str, Any]]:
        groups = (group for each in self.optimizers if isinstance(each, DECAY_GRADIENTS) for group in each.param_groups)
        return [group for group in groups if not group.get("decoupled_weight_decay")]

    def prepared(self, x: Vector, g: Vector, plain: bool = False) -> Vector:
        """Return the gradient of what is minimized, with weight decay.

        If `plain`, also scale it so that x - lr g respects each group's own rate.
        """
        lr, groups, decaying = self.lr, self.groups, {*map(id, self._decaying_gradients())}
        changes = [
            (
                -1 if group.get("maximize") else 1,
                group.get("weight_decay", 0) if plain or id(group) in decaying else 0,
                float(group["lr"]) / lr if plain and lr else 1,
            )
            for group in groups
        ]
        g = g.to(torch.promote_types(g.dtype, torch.float32)) if plain else g  # methods add many of these up
        if all(change == (1, 0, 1) for change in changes):
            return g
        result = g.clone()
        pieces: dict[Tensor, tuple[Tensor, Tensor]] = dict(
            zip(self.flat.parameters, zip(self.flat.cut(x), self.flat.cut(result), strict=True), strict=True)
        )
        for group, (sign, decay, factor) in zip(groups, changes, strict=True):
            for parameter in group["params"]:
                if parameter in pieces:
                    weights, gradient = pieces[parameter]
                elif parameter.grad is not None and not plain:  # a private one, which `descend` steps with the others
                    weights, gradient = parameter, parameter.grad
                else:
                    continue
                (gradient.neg_() if sign < 0 else gradient).add_(weights, alpha=decay)
                if factor != 1:
                    gradient.mul_(factor)
        return result

    def zero_grad(self) -> None:
        for optimizer in self.optimizers:
            optimizer.zero_grad()

    def forget(self) -> None:
        for optimizer in self.optimizers:
            if isinstance(optimizer, optim.Adagrad):  # it creates its state only once, in its constructor
                for state in optimizer.state.values():
                    state["step"].zero_()
                    state["sum"].fill_(optimizer.defaults["initial_accumulator_value"])
            else:
                optimizer.state.clear()

    def go_to(self, step: int) -> None:
        """Do nothing: the user's scheduler sets the learning rate."""
