"""Reads a few facts from the last operations of a loss. Whether its batch can be cut is never among them."""

from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor

MEAN = 1  # torch's number for that reduction
NEAR = 24  # operations


def form_of(loss: Tensor) -> tuple[str, ...]:
    """Return the operations that give single numbers. They change when a term is added, as after a warm-up."""
    return tuple(sorted(node.name() for node in _nodes(loss, only_numbers=True)))


def unseen_terms(loss: Tensor) -> int:
    """Count those that are multiplied by a constant 0. A proof says nothing about them."""
    return sum(node.name() == "MulBackward0" and _is_zero(node) for node in _nodes(loss, only_numbers=True))


def _is_zero(node: Any) -> bool:
    inputs = zip(("_saved_self", "_saved_other"), node.next_functions, strict=True)
    constants = (torch.as_tensor(getattr(node, name)) for name, (earlier, _) in inputs if earlier is None)
    return any(each.is_cpu and not each.any() for each in constants)


def class_weights_of(loss: Tensor) -> Tensor | None:
    """Return those by which a mean is divided."""
    return next((each._saved_weight for each in _label_means(loss) if each._saved_weight is not None), None)


def counts_of(loss: Tensor) -> dict[int, float]:
    """Return the label that each mean over labels ignores, and the weight of all the others."""
    signed = ((each._saved_ignore_index + 2**63) % 2**64 - 2**63 for each in _label_means(loss))
    return dict(zip(signed, (float(each._saved_total_weight) for each in _label_means(loss)), strict=True))


def is_narrow(loss: Tensor) -> bool:
    """Return whether one of its last operations has used a type such as bfloat16."""
    return any(each.dtype.itemsize < 4 for node in _nodes(loss) for each in node._input_metadata)


def targets_of(loss: Tensor) -> list[Tensor]:
    """Return the labels or values with which torch's own loss functions have compared the model's outputs."""
    return [node._saved_target for node in _nodes(loss) if hasattr(type(node), "_saved_target")]


def _label_means(loss: Tensor) -> Iterator[Any]:
    nodes = _nodes(loss, only_numbers=True)
    return (each for each in nodes if each.name().startswith("NllLoss") and each._saved_reduction == MEAN)


def _nodes(loss: Tensor, only_numbers: bool = False) -> Iterator[Any]:
    seen: set[Any] = {None}
    layer: list[Any] = [loss.grad_fn]
    for _ in range(NEAR):
        layer = [each for each in dict.fromkeys(layer) if each not in seen]
        seen.update(layer)
        if only_numbers:
            layer = [each for each in layer if any(not output.shape for output in each._input_metadata)]
        yield from layer
        layer = [earlier for each in layer for earlier, _ in each.next_functions]
