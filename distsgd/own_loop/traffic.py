"""Notices communication between workers that the method has not asked for."""

from collections.abc import Collection
from contextlib import suppress

import torch.distributed as dist

from distsgd.own_loop.layout import OURS


def foreign_collectives(worker: Collection[int]) -> int:
    """Count the collective operations so far in the script's process groups that reach beyond these ranks."""
    count = 0
    for group, ranks in [*dist.distributed_c10d._world.pg_group_ranks.items()]:
        if isinstance(group, dist.ProcessGroup) and group not in OURS and not {*ranks} <= {*worker}:
            with suppress(RuntimeError):  # only gloo, NCCL and a few other backends count
                count += group._get_sequence_number_for_group()  # type: ignore[attr-defined]
    return count
