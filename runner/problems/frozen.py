"""Frozen matrices stay in their 16 bits, and everything else is converted. The results are those of float32.

A layer converts its matrix only while it computes. The backward pass converts it again, so no copy is kept.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, cast

import torch
from torch import Tensor, nn

from distsgd.core.torch_shortcuts import has_saved_tensor_hooks

SHORT = (torch.float16, torch.bfloat16)


class _View(NamedTuple):
    """What the backward pass keeps instead of a view of a converted matrix."""

    matrix: Tensor
    shape: torch.Size
    strides: tuple[int, ...]
    offset: int


class InFloat32:
    """The `forward` of a layer whose matrices have 16 bits, or of the `caller` that wraps it."""

    def __init__(self, layer: nn.Module, caller: nn.Module) -> None:
        self.layer, self.caller = layer, caller

    def __call__(self, *inputs: Any, **options: Any) -> Any:
        layer, forward = self.layer, partial(type(self.caller).forward, self.caller, *inputs, **options)
        short = _short_matrices(layer)
        if type(self.caller) is nn.Embedding:  # only the rows that are looked up need converting
            return (rows := forward()).to(torch.promote_types(rows.dtype, torch.float32))
        if all(each.dim() == 2 and torch.is_autocast_enabled(each.device.type) for each in short.values()):
            return forward()
        converted = {name: nn.Parameter(matrix.float(), requires_grad=False) for name, matrix in short.items()}
        origins = {id(converted[name]): matrix for name, matrix in short.items()}
        parameters: dict[str, Any] = layer._parameters
        parameters.update(converted)
        try:
            if has_saved_tensor_hooks():  # checkpointing keeps no copy either
                return forward()
            with torch.autograd.graph.saved_tensors_hooks(lambda tensor: _packed(tensor, origins), _unpacked):
                return forward()
        finally:
            parameters.update(short)


def _packed(tensor: Tensor, origins: dict[int, nn.Parameter]) -> Tensor | _View:
    matrix = origins.get(id(tensor if tensor._base is None else tensor._base))
    if matrix is None:
        return tensor.detach()
    return _View(matrix, tensor.shape, tensor.stride(), int(tensor.storage_offset()))


def _unpacked(kept: Tensor | _View) -> Tensor:
    return kept.matrix.float().as_strided(kept.shape, kept.strides, kept.offset) if isinstance(kept, _View) else kept


def _short_matrices(layer: nn.Module) -> dict[str, nn.Parameter]:
    own = layer.named_parameters(recurse=False)
    return {name: each for name, each in own if each.dtype in SHORT and each.dim() > 1 and not each.requires_grad}


def keep_short(model: nn.Module, probe: Callable[[], object]) -> None:
    """Convert the model to float32, but for frozen matrices. `probe` runs it.

    A model may use a matrix outside of its layer. Then the probe fails, and all matrices are converted.
    """
    callers = {layer: layer for layer in model.modules() if _short_matrices(layer) and _is_simple(layer)}
    for each in reversed([*model.modules()]):  # peft's adapters read the matrix of the layer that they wrap
        if hasattr(type(each), "get_base_layer") and (layer := cast("Any", each).get_base_layer()) in callers:
            callers[layer] = each
    callers = {layer: caller for layer, caller in callers.items() if "forward" not in vars(caller)}
    for layer, caller in callers.items():
        vars(caller)["forward"] = InFloat32(layer, caller)
    convert(model, torch.float32)
    try:
        if callers:
            probe()
    except Exception:  # the trial of the model reports any other cause
        for caller in callers.values():
            del vars(caller)["forward"]
        convert(model, torch.float32)


def _is_simple(layer: nn.Module) -> bool:
    has_parts = any(True for child in layer.children() for _ in child.parameters())
    return not has_parts and type(layer).forward is not nn.Module.forward


def convert(model: nn.Module, dtype: torch.dtype) -> None:
    """Like `model.to(dtype)`, but spare the matrices of `keep_short`. Complex numbers keep their imaginary part."""
    forwards = [vars(each).get("forward") for each in model.modules()]
    layers = {each.layer for each in forwards if isinstance(each, InFloat32) and dtype == torch.float32}
    spared: set[Tensor] = {matrix for layer in layers for matrix in _short_matrices(layer).values()}
    for other in {*model.modules()} - layers:  # a tied matrix may also belong to a layer that cannot convert it
        spared.difference_update(other.parameters(recurse=False))
    model._apply(lambda each: each.to(dtype) if each.is_floating_point() and each not in spared else each)


def has_short_weights(model: nn.Module) -> bool:
    return any(parameter.dtype in SHORT for parameter in model.parameters())
