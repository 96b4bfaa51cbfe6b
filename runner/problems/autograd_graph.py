"""Find out what the backward pass of a user's model will do."""

from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import BackwardCFunction


def nodes(output: Tensor) -> Iterator[Any]:
    """Yield each node of the graph that leads to a tensor."""
    waiting: list[Any] = [output.grad_fn]
    seen = set()
    while waiting:
        if (node := waiting.pop()) is not None and node not in seen:
            seen.add(node)
            waiting += [before for before, _ in node.next_functions]
            yield node


def has_own_backward(output: Tensor) -> bool:
    """Return whether a part of the backward pass is written in Python, as in reentrant checkpointing."""
    return any(isinstance(node, BackwardCFunction) for node in nodes(output))


def tensor_hooks(parameter: Tensor) -> list[Any]:
    """Return the hooks that may change a parameter's gradient."""
    return [*(parameter._backward_hooks or {}).values(), *accumulation_hooks(parameter)]


def accumulation_hooks(parameter: Tensor) -> list[Any]:
    """Return the hooks that `backward` calls with a parameter's whole gradient. `torch.autograd.grad` skips them."""
    return [*(parameter._post_accumulate_grad_hooks or {}).values()]


def gradients(loss: Tensor, parameters: Sequence[Tensor], by_backward: bool) -> tuple[Tensor | None, ...]:
    """Return each parameter's gradient, or None. A graph that `has_own_backward` may refuse `torch.autograd.grad`."""
    if not by_backward:
        return torch.autograd.grad(loss, parameters, allow_unused=True)
    for parameter in parameters:
        parameter.grad = None
    loss.backward()
    found = tuple(parameter.grad for parameter in parameters)
    for parameter in parameters:
        parameter.grad = None
    return found
