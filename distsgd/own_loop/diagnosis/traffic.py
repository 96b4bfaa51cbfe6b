"""Notices communication between workers that the method has not asked for."""

from collections.abc import Collection
from contextlib import suppress
from typing import Any

import torch
import torch.distributed as dist
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from distsgd.own_loop.ranks.layout import OURS

FEW = 4  # a message with at most so many numbers may be a statistic, such as a norm


def foreign_collectives(worker: Collection[int]) -> int:
    """Count the collective operations so far in the script's process groups that reach beyond these ranks."""
    count = 0
    for group, ranks in [*dist.distributed_c10d._world.pg_group_ranks.items()]:
        if isinstance(group, dist.ProcessGroup) and group not in OURS and not {*ranks} <= {*worker}:
            with suppress(RuntimeError):  # only gloo, NCCL and a few other backends count
                count += group._get_sequence_number_for_group()  # type: ignore[attr-defined]
    return count


class Silence(TorchDispatchMode):
    """Raises an error instead of communicating. `was_broken` tells whether a vector would have left these ranks.

    The sum of a statistic is skipped instead, because a vector may follow it.
    """

    def __init__(self, worker: Collection[int]) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.worker, self.was_broken, self.has_skipped = worker, False, False

    def __torch_dispatch__(self, function: Any, types: Any, arguments: Any = (), options: Any = None) -> Any:
        if "c10d" not in function.namespace:
            return function(*arguments, **options or {})
        boxed = next((each for each in arguments if isinstance(each, torch.ScriptObject)), None)
        is_vector = any(isinstance(each, torch.Tensor) and each.numel() > FEW for each in tree_leaves(arguments))
        if function is torch.ops.c10d.allreduce_.default and not is_vector:
            self.has_skipped = True
            done: torch.futures.Future[Any] = torch.futures.Future()
            done.set_result(arguments[0])
            return arguments[0], torch._C._distributed_c10d._create_work_from_future(done).boxed()
        if boxed is not None and is_vector:
            self.was_broken |= not {*dist.get_process_group_ranks(dist.ProcessGroup.unbox(boxed))} <= {*self.worker}
        raise RuntimeError(f"{function} would communicate")
