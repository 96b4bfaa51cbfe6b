"""The store of torch's default process group."""

from typing import Any


def default_store() -> Any:
    import torch.distributed as dist  # late, because a SLURM task watches for signals before it imports torch

    return dist.distributed_c10d._get_default_store()
