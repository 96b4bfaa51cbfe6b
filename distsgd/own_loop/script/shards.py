"""Moves FSDP2's shards to other memory. FSDP2 has no public way, so a shard stays if anything looks unfamiliar."""

import sys
from typing import Any

import torch
from torch import Tensor, nn

from distsgd.core.torch_shortcuts import shares_memory


def movable_shards(model: nn.Module) -> dict[Tensor, Any]:
    """Return FSDP2's record of each parameter that `move` can handle."""
    if (fsdp := sys.modules.get("torch.distributed.fsdp")) is None:
        return {}
    try:
        states = [module._get_fsdp_state() for module in model.modules() if isinstance(module, fsdp.FSDPModule)]
        groups = [group for state in states for group in state._fsdp_param_groups]
        return {each.sharded_param: each for group in groups for each in group.fsdp_params if _is_movable(each)}
    except AttributeError:
        return {}


def move(record: Any, memory: Tensor) -> None:
    """Let a parameter live in a tensor that has its shard's values."""
    record.sharded_param._local_tensor, record._sharded_param_data = memory, memory.view(-1)


def _is_movable(record: Any) -> bool:
    """FSDP2 would pad or pin a shard again, and an earlier `state_dict` of the model would stop following it."""
    shard, gathered = record.sharded_param._local_tensor, record._sharded_param_data
    is_plain = type(shard) is torch.Tensor and shard.is_contiguous() and not record.pin_memory
    if not (is_plain and shard.shape == record.padded_sharded_param_size and shard.data_ptr() == gathered.data_ptr()):
        return False
    known = [each for each in (shard, shard._base, gathered, gathered._base) if each is not None]
    return not shares_memory(shard, known=len({*map(id, known)}))
