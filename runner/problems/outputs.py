"""What a model returns: its logits, or a tuple or dict that also holds its features."""

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map_only

Outputs = Any  # a tensor, or tuples, lists and dicts of them


def tensors_in(outputs: Outputs) -> list[Tensor]:
    return [each for each in tree_leaves(outputs) if isinstance(each, Tensor)]


def logits_of(outputs: Outputs) -> Any:
    """Return the first tensor, or a dict's entry "logits". Outputs without a tensor come back as they are."""
    if isinstance(outputs, Tensor):
        return outputs
    if isinstance(outputs, Mapping) and "logits" in outputs:
        return outputs["logits"]
    return next(iter(tensors_in(outputs)), outputs)


def widened(outputs: Outputs) -> Outputs:
    """Return the outputs with at least the precision of float32."""

    def widen(x: Tensor) -> Tensor:
        return x.to(torch.promote_types(x.dtype, torch.float32)) if x.is_floating_point() else x

    return widen(outputs) if isinstance(outputs, Tensor) else tree_map_only(Tensor, widen, outputs)


def of_sample(outputs: Outputs, sample: int) -> Outputs:
    """Return one sample's outputs as a batch. A tensor without a row for each sample stays whole."""
    rows = logits_of(outputs).shape[:1]
    return tree_map_only(Tensor, lambda x: x[sample : sample + 1] if x.shape[:1] == rows else x, outputs)


def as_leaves(outputs: Outputs) -> Outputs:
    """Cut the outputs off from the model, so that gradients end at them."""
    return tree_map_only(Tensor, lambda x: x.detach().requires_grad_(x.is_floating_point()), outputs)


def described(outputs: Outputs) -> str:
    return " and ".join(str(tuple(each.shape)) for each in tensors_in(outputs))
