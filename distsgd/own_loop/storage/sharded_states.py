"""Moves a state with FSDP2's tensors from one worker's device mesh to another's."""

from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

from distsgd.own_loop.script.flat_model import is_sharded, local

SHARD = "distsgd shard"


def to_own_mesh(states: Any, parameter: Any) -> Any:
    """Move loaded DTensors to this parameter's mesh, so that they use this worker's process group.

    Tensors on a mesh of another shape stay as they are.
    """

    def moved(x: Any) -> Any:
        if not is_sharded(x) or x.device_mesh.shape != parameter.device_mesh.shape:
            return x
        own = x.to_local().detach()  # an operation on x itself would leave its mesh in DTensor's cache
        return x.from_local(own, parameter.device_mesh, x.placements, shape=x.shape, stride=x.stride())

    return tree_map_only(Tensor, moved, states) if is_sharded(parameter) else states


def without_mesh(states: Any) -> Any:
    """Describe FSDP2's tensors without their process group, which another worker does not have."""

    def plain(x: Any) -> Any:
        if not is_sharded(x):
            return x
        return {SHARD: (local(x), [getattr(each, "dim", None) for each in x.placements], [*x.shape], x.stride())}

    return tree_map_only(Tensor, plain, states)


def with_mesh(states: Any, parameter: Any) -> Any:
    """Undo `without_mesh`, with the mesh of this parameter."""
    if not is_sharded(parameter):
        return states
    from torch.distributed.tensor import DTensor, Replicate, Shard

    def is_shard(value: Any) -> bool:
        return isinstance(value, dict) and SHARD in value

    def sharded(value: Any) -> Tensor:
        own, dims, shape, stride = value[SHARD]
        placements = [Replicate() if dim is None else Shard(dim) for dim in dims]
        return DTensor.from_local(own, parameter.device_mesh, placements, shape=torch.Size(shape), stride=stride)

    return tree_map_only(is_shard, sharded, states, is_leaf=is_shard)
