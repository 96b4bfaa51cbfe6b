"""Frees what a forward pass has saved, on a machine that leaves out the backward pass."""

from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any

import torch
from torch import Tensor


def release(loss: Tensor, may_differentiate: bool = True) -> None:
    """The script's variables would keep the graph through its next forward pass. This computes no gradient."""
    nodes = _nodes(loss.grad_fn)
    have_hooks = [not _replace(saved) for node in nodes for saved in _saved_by(node)]
    weights = [node.variable for node in nodes if hasattr(node, "variable")]
    if any(have_hooks) and may_differentiate and weights:
        with suppress(RuntimeError):  # reentrant checkpointing forbids it, and saves little
            torch.autograd.grad(_NoGradient.apply(loss), weights, allow_unused=True)


class _NoGradient(torch.autograd.Function):
    """A start for a backward pass in which torch's own operations only free their tensors."""

    @staticmethod
    def forward(context: Any, loss: Tensor) -> Tensor:
        return loss.clone()

    @staticmethod
    def backward(context: Any, *_: Tensor) -> None:
        return None


def _nodes(last: Any) -> set[Any]:
    found = {last} - {None}
    waiting = [*found]
    while waiting:
        earlier = {each for each, _ in waiting.pop().next_functions if each is not None and each not in found}
        found |= earlier
        waiting += earlier
    return found


@cache
def _saved_names(kind: type) -> list[str]:
    return [name for name in dir(kind) if name.startswith("_raw_saved_")]


def _saved_by(node: Any) -> Iterator[Any]:
    kind: type = type(node)
    for name in _saved_names(kind):
        with suppress(RuntimeError):  # it is freed already
            saved = getattr(node, name)
            yield from saved if isinstance(saved, tuple) else [saved]


def _replace(saved: Any) -> bool:
    """Put one zero in its place. Return False if hooks keep it, as with checkpointing or offloading."""
    try:
        saved.register_hooks(lambda each: each.new_zeros(()).expand(each.shape), lambda each: each)
    except (RuntimeError, AttributeError) as error:
        return "already been set" not in str(error)  # otherwise nothing is saved
    return True
