"""Postpones the script's `clip_grad_norm_`, so that it can be applied to the mean gradient of a later step.

Any other change of a gradient, such as clipping by value, reaches only this worker's part of the mean.
"""

import math
import weakref
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn.utils import clip_grad

from distsgd.core import torch_names
from distsgd.own_loop.diagnosis.warning import warn

CHECKED_STEPS = 3  # in which the norm is computed again. Reading it waits for a GPU
TOLERANCE = 0.02  # a norm may have been rounded to bfloat16
OWN_CLIPPING = (
    "the script clips by another norm, or changes the gradient after clipping. So each worker clips its own gradient "
    "instead of the mean, which makes shorter steps"
)
_WATCHING: "weakref.WeakSet[Clipping]" = weakref.WeakSet()


class Clip(NamedTuple):
    """A call that has not been carried out."""

    longest: float = math.inf
    norm: Tensor | None = None  # of this worker's gradient

    def apply(self, parameters: Sequence[Tensor]) -> None:
        """Without a `norm`, take that of the parameters' present gradients."""
        if self.longest < math.inf:
            _torchs_own()(parameters, self.longest, _norm_of(parameters) if self.norm is None else self.norm)


class Clipping:
    """The calls that clip all gradients of these parameters."""

    def __init__(self, parameters: Sequence[Tensor]) -> None:
        self.parameters = parameters
        self._clip = Clip()
        self._checked = 0

    def begin(self) -> None:
        _torchs_own()
        _WATCHING.add(self)

    def end(self) -> None:
        _WATCHING.discard(self)

    def postpones(self, parameters: Iterable[Tensor], clip: Clip) -> bool:
        """Return False if the call must be carried out now. Of several in one step, the smallest limit counts."""
        if {each for each in parameters if each.grad is not None} != {*_with_gradients(self.parameters)}:
            return False
        if clip.longest < math.inf:  # otherwise the script only wants the norm
            self._clip = Clip(min(clip.longest, self._clip.longest), clip.norm)
        return True

    def take(self, is_empty: bool) -> Clip:
        """Return the call of the step that ends."""
        clip = self._clip
        self._clip = Clip()
        if clip.norm is None or is_empty:
            return Clip()
        self._checked += 1
        if self._checked <= CHECKED_STEPS and not _are_close(clip.norm, _norm_of(self.parameters)):
            self.end()
            warn(OWN_CLIPPING)
            clip.apply(self.parameters)
            return Clip()
        return clip

    def forget(self) -> None:
        """Note that the step's gradients were dropped."""
        self._clip = Clip()


def _with_gradients(parameters: Iterable[Tensor]) -> list[Tensor]:
    return [each for each in parameters if each.grad is not None]


def _norm_of(parameters: Sequence[Tensor]) -> Tensor:
    return nn.utils.get_total_norm([each.grad for each in parameters if each.grad is not None])


def _are_close(one: Tensor, other: Tensor) -> bool:
    """FSDP2's norm is a DTensor."""
    first, second = (float(getattr(each, "full_tensor", each.detach)()) for each in (one, other))
    return math.isclose(first, second, rel_tol=TOLERANCE) or not math.isfinite(first)


@cache
def _torchs_own() -> Callable[..., None]:
    """Replace the function that scales the gradients. `clip_grad_norm_` looks it up, however it was imported."""
    torch_names.check("step_ahead")
    original: Callable[..., None] = clip_grad._clip_grads_with_norm_

    def scale(parameters: Any, max_norm: float, total_norm: Tensor, foreach: bool | None = None) -> None:
        given = [parameters] if torch.is_tensor(parameters) else [*parameters]
        if not any(each.postpones(given, Clip(float(max_norm), total_norm)) for each in [*_WATCHING]):
            original(given, max_norm, total_norm, foreach)

    vars(clip_grad)["_clip_grads_with_norm_"] = scale
    vars(nn.utils)["clip_grads_with_norm_"] = scale
    return original
