"""Puts the tensors of a loaded state on the right device. Checkpoints and handovers bring them to the host.

Modules and optimizers move their own. Other objects, such as a moving average, often keep what they are given.
"""

from collections.abc import Collection
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.utils._pytree import keystr, tree_leaves_with_path, tree_map_with_path

from distsgd.own_loop.script.flat_model import is_sharded

KERNEL_SWITCHES = {"foreach", "fused", "capturable", "differentiable"}  # they may differ between machines


def on_gpu(owner: object, state: Any) -> list[str]:
    """Return the paths of those tensors in the owner's state that `placed` would have to move back to a GPU."""
    if isinstance(owner, nn.Module | Optimizer):
        return []
    return [path for path, device in _devices(state).items() if device.type != "cpu"]


def placed(owner: Any, state: Any, device: torch.device, were_on_gpu: Collection[str] = ()) -> Any:
    """Move each tensor to where the owner has its own now. If it has none yet, one from a GPU goes to `device`.

    So a state also fits if it comes from a worker without a GPU.
    """
    if isinstance(owner, torch.GradScaler) and not state:  # it was disabled, as it usually is without CUDA
        return owner.state_dict()
    if device.type == "cpu" or isinstance(owner, nn.Module):
        return state
    if isinstance(owner, Optimizer):  # torch leaves a learning rate that is a tensor where it is
        groups = "param_groups"
        return state | {groups: _moved(state[groups], _devices(owner.param_groups))} if groups in state else state
    if not _devices(state):  # then the owner is not even asked, which would start a loader's workers
        return state
    return _moved(state, dict.fromkeys(were_on_gpu, device) | _devices(owner.state_dict()))


def with_own_switches(owner: object, state: Any) -> Any:
    """Return another worker's state for an optimizer, with the kernels that this machine has chosen."""
    if not isinstance(owner, Optimizer) or len(state.get("param_groups", ())) != len(owner.param_groups):
        return state
    pairs = zip(state["param_groups"], owner.param_groups, strict=True)
    groups = [saved | {key: own[key] for key in KERNEL_SWITCHES & {*own}} for saved, own in pairs]
    return state | {"param_groups": groups}


def _devices(state: Any) -> dict[str, torch.device]:
    leaves = tree_leaves_with_path(state)
    return {keystr(path): x.device for path, x in leaves if isinstance(x, Tensor) and not is_sharded(x)}


def _moved(state: Any, devices: dict[str, torch.device]) -> Any:
    def move(path: Any, x: Any) -> Any:
        return x.to(devices.get(keystr(path), x.device)) if isinstance(x, Tensor) else x

    return tree_map_with_path(move, state) if _devices(state) else state
