"""Converts a model's `state_dict` for checkpoints: strips DDP's and torch.compile's prefixes, and joins shards."""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.utils._python_dispatch import is_traceable_wrapper_subclass

from distsgd.errors import ConfigError, require
from distsgd.own_loop.script.fingerprints import checksum
from distsgd.own_loop.script.flat_model import is_sharded, local, reshard


def unwrapped_state(model: nn.Module) -> dict[str, Any]:
    """Many LoRA scripts replace their model's method by one whose keys it cannot load."""
    is_replaced = "state_dict" in vars(model) and hasattr(model, "peft_config")
    return _renamed(type(model).state_dict(model) if is_replaced else model.state_dict(), _wrappers(model))


def plain_names(model: nn.Module) -> Callable[[str], str]:
    """Return the function that gives a key the name that it has in `unwrapped_state`."""
    return partial(_rename, _wrappers(model))


def untrained(weights: dict[str, Any], model: nn.Module, trained: Sequence[Tensor]) -> dict[str, Any]:
    """Return the rest of the model, such as frozen weights. The optimizer's state holds those that it trains."""
    parameters, known = _parameters(model), {*trained}
    rest = _renamed(weights, ())
    for key, value in weights.items():
        if parameters.get(key) in known:
            del rest[key]
        elif is_sharded(value):
            rest[key] = local(value)
    return rest


def load_untrained(rest: dict[str, Any], model: nn.Module) -> None:
    for key, parameter in _parameters(model).items():
        if is_sharded(parameter) and key in rest:
            local(parameter).copy_(rest.pop(key))
    wrapped = _renamed(rest, [(new, old) for old, new in reversed(_wrappers(model))])
    unknown = model.load_state_dict(wrapped, strict=False).unexpected_keys
    if unknown:  # quantized layers write their scales, but do not take them back
        own = model.state_dict()
        if other := [key for key in unknown if key in own and _checksum(own[key]) != _checksum(wrapped[key])]:
            problem = f"cannot load the checkpoint's {other[0]}, which differs from its own"
            raise ConfigError("model", ..., problem, "load and quantize the same weights as before")
        unknown = [key for key in unknown if key not in own]
    require(not unknown, "model", ..., f"lacks the checkpoint's {', '.join(unknown)}", "build the same model")


def frozen_keys(weights: dict[str, Any], model: nn.Module) -> list[str]:
    """Return the keys of the frozen parameters, and those below them, such as the scales of a quantized weight."""
    frozen = {key for key, each in _parameters(model).items() if not each.requires_grad}
    return [key for key in weights if not frozen.isdisjoint(accumulate(key.split("."), "{}.{}".format))]


def checksums(weights: dict[str, Any], keys: Iterable[str]) -> dict[str, str]:
    return {key: _checksum(weights[key]) for key in keys}


def check_frozen(saved: dict[str, str], model: nn.Module) -> None:
    """Refuse a model whose frozen weights are not those that a checkpoint has the checksums of."""
    reshard(model)
    weights = unwrapped_state(model)
    found = checksums(weights, saved.keys() & weights.keys())
    if other := [key for key in saved if found.get(key) != saved[key]]:
        problem = f"differs from the checkpoint in {len(other)} frozen weights, such as {other[0]}"
        remedy = "it was saved with frozen=False, so load the same weights in the same type before load()"
        raise ConfigError("model", ..., problem, remedy)


def _checksum(value: Any) -> str:
    if not isinstance(value, Tensor):
        return repr(value)
    tensor = local(value).detach()
    plain = tensor
    if tensor.is_quantized or is_traceable_wrapper_subclass(tensor):
        with suppress(TypeError, NotImplementedError):  # torchao's NF4 cannot. Its parts then count
            plain = tensor.dequantize()
    return (
        f"{tensor.dtype} {[*tensor.shape]} {checksum(plain if plain.layout == torch.strided else plain.to_dense()):08x}"
    )


def join_shards(weights: dict[str, Any], keep: bool) -> None:
    """Replace FSDP2's shards with whole tensors in host memory. A GPU holds only one of them at a time."""
    for key, value in weights.items():
        if is_sharded(value):
            whole = value.full_tensor()
            weights[key] = whole.cpu() if keep else None


def _wrappers(model: nn.Module) -> list[tuple[str, str]]:
    """Return the prefix of the keys with and without each wrapper of DDP or torch.compile, inner ones first."""
    prefixes = []
    for name, module in model.named_modules(remove_duplicate=False):
        child = "module" if isinstance(module, DistributedDataParallel) else "_orig_mod"
        if child in module._modules:
            prefixes.append((f"{name}.{child}.".lstrip("."), f"{name}.".lstrip(".")))
    return prefixes[::-1]


def _rename(prefixes: Sequence[tuple[str, str]], key: str) -> str:
    for old, new in prefixes:
        key = new + key.removeprefix(old) if key.startswith(old) else key
    return key


def _renamed(state: dict[str, Any], prefixes: Sequence[tuple[str, str]]) -> dict[str, Any]:
    rename = partial(_rename, prefixes)
    result = OrderedDict((rename(key), value) for key, value in state.items())
    versions = getattr(state, "_metadata", {})  # load_state_dict reads each module's version here
    vars(result)["_metadata"] = {rename(f"{name}.".lstrip("."))[:-1]: each for name, each in versions.items()}
    return result


def _parameters(model: nn.Module) -> dict[str, Tensor]:
    reshard(model)
    return _renamed(dict(model.named_parameters(remove_duplicate=False)), _wrappers(model))
