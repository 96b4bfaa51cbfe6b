"""Takes the rare values of a state apart into tensors and plain containers, so that they can be sent without pickle.

The receiver builds no class of the user's unless its own script has passed it to `add_safe_globals`.
"""

import copyreg
import inspect
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn

from distsgd.errors import ConfigError

CONSTANTS = torch.dtype, torch.layout, torch.qscheme
REMEDY = "keep only tensors, numbers and strings in a state, or call torch.serialization.add_safe_globals"


def taken_apart(value: Any) -> tuple[Any, ...]:
    """Return a key of `BUILDERS`, and the arguments for it."""
    kind = type(value)
    if isinstance(value, Tensor):
        return _tensor_parts(value)
    if kind in (bytes, bytearray):
        return kind.__name__, torch.frombuffer(bytearray(b".") + value, dtype=torch.uint8)[1:]
    if kind in (complex, torch.device):
        return kind.__name__, str(value)
    if kind is torch.Size:
        return "Size", [*value]
    if kind in CONSTANTS:
        return "constant", str(value).removeprefix("torch.")
    if inspect.isclass(value) or inspect.isroutine(value):
        return "global", _name_of(value)
    reduced: tuple[Any, ...] = *value.__reduce_ex__(2), None, None, None
    make, arguments, state, items, pairs = reduced[:5]
    is_new = make is vars(copyreg)["__newobj__"]
    make, *arguments = arguments if is_new else (make, *arguments)
    return "object", _name_of(make), is_new, arguments, state, [*(items or ())], [*(pairs or ())]


def _tensor_parts(x: Any) -> tuple[Any, ...]:
    if hasattr(x, "__tensor_flatten__"):  # such as the state of an 8-bit optimizer
        names, context = x.__tensor_flatten__()
        return "wrapper", _name_of(type(x)), {name: getattr(x, name) for name in names}, context, x.shape, x.stride()
    if type(x) is not Tensor or vars(x):
        with torch._C.DisableTorchFunctionSubclass():
            return "subclass", _name_of(type(x)), x.detach(), x.requires_grad, vars(x)
    if x.is_meta:
        return "meta", x.shape, x.dtype
    if x.is_nested:
        return "nested", [*x.unbind()]
    if x.is_quantized and x.qscheme() == torch.per_tensor_affine:
        return "quantized", x.dequantize(), x.q_scale(), x.q_zero_point(), x.dtype
    if x.is_quantized:
        channels = x.q_per_channel_scales(), x.q_per_channel_zero_points(), x.q_per_channel_axis()
        return "channels", x.dequantize(), *channels, x.dtype
    if x.layout != torch.strided:
        entries, has_blocks = x.to_sparse(), x.layout in (torch.sparse_bsr, torch.sparse_bsc)
        block = x.values().shape[1:3] if has_blocks else None
        return "sparse", entries._indices(), entries._values(), x.shape, entries.is_coalesced(), x.layout, block
    return "resolved", x.resolve_conj().resolve_neg()


def _name_of(value: Any) -> str:
    return f"{value.__module__}.{value.__qualname__}"


def _allowed(name: str) -> Any:
    for each in (Tensor, nn.Parameter, *torch.serialization.get_safe_globals()):
        if _name_of(value := each[0] if isinstance(each, tuple) else each) == name:
            return value
    raise ConfigError("state", ..., f"holds a {name}, which this worker does not build", REMEDY)


def _constant(name: str) -> Any:
    if not isinstance(value := vars(torch).get(name), CONSTANTS):
        raise ConfigError("state", ..., f"holds the unknown type torch.{name}", "use the same torch on all workers")
    return value


def _object(name: str, is_new: bool, arguments: list[Any], state: Any, items: list[Any], pairs: list[Any]) -> Any:
    make = _allowed(name)
    value = make.__new__(make, *arguments) if is_new else make(*arguments)
    if state is not None and hasattr(value, "__setstate__"):
        value.__setstate__(state)
    else:
        for attributes in filter(None, state if isinstance(state, tuple) else [state]):  # a tuple also has the slots
            for key, each in attributes.items():
                object.__setattr__(value, key, each)
    for each in items:
        value.append(each)
    for key, each in pairs:
        value[key] = each
    return value


def _subclass(name: str, plain: Tensor, requires_grad: bool, attributes: dict[str, Any]) -> Any:
    x = Tensor._make_subclass(_allowed(name), plain, requires_grad)
    vars(x).update(attributes)
    return x


def _sparse(indices: Tensor, values: Tensor, shape: Any, is_coalesced: bool, layout: Any, block: Any) -> Tensor:
    with torch.sparse.check_sparse_tensor_invariants():
        x = torch.sparse_coo_tensor(indices, values, shape, is_coalesced=is_coalesced)
    return x.to_sparse(layout=layout, blocksize=block)


BUILDERS: dict[str, Callable[..., Any]] = {
    "bytes": lambda x: x.numpy().tobytes(),
    "bytearray": lambda x: bytearray(x.numpy().data),
    "complex": complex,
    "device": torch.device,
    "Size": torch.Size,
    "constant": _constant,
    "global": _allowed,
    "object": _object,
    "wrapper": lambda name, *parts: _allowed(name).__tensor_unflatten__(*parts),
    "subclass": _subclass,
    "meta": lambda shape, dtype: torch.empty(shape, dtype=dtype, device="meta"),
    "nested": torch.nested.nested_tensor,
    "quantized": torch.quantize_per_tensor,
    "channels": torch.quantize_per_channel,
    "sparse": _sparse,
    "resolved": lambda x: x,
}
