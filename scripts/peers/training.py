"""One process's training in one row."""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

from distsgd.models.transformer import Block
from peers.loop import WORKERS, Local, Loop, Row
from peers.workloads import Workload


@dataclass(frozen=True)
class Case:
    """A row with its model. With several `shards`, each worker has that many FSDP2 processes."""

    row: Row
    workload: Workload
    shards: int

    @property
    def ranks(self) -> range:
        return range(WORKERS * self.shards)

    @property
    def warm_steps(self) -> int:
        """The steps after which every mean has been taken once, and the method has all its state."""
        return max(self.row.period + 1, 3)


class Training:
    """It takes steps without communication until `start` is called. The processes meet in `folder`."""

    def __init__(self, case: Case, rank: int, folder: Path) -> None:
        self.case = case
        folder.mkdir(exist_ok=True)
        torch.set_num_threads(1)
        if not case.row.is_elastic:
            dist.init_process_group("gloo", f"file://{folder}/store", rank=rank, world_size=len(case.ranks))
        torch.manual_seed(0)
        model, mesh = case.workload.build(), None
        if case.shards > 1:
            mesh = init_device_mesh("cpu", (WORKERS, case.shards), mesh_dim_names=("workers", "shards"))["shards"]
            layers = model if isinstance(model, nn.Sequential) else [m for m in model.modules() if isinstance(m, Block)]
            for module in (*layers, model):
                fully_shard(module, mesh=mesh)
        inner = torch.optim.AdamW(model.parameters(), 1e-5, fused=True)
        self.local = Local(rank, folder, case.row.period, model, inner, mesh)
        self.loop = Loop(model, inner.step)

    def start(self) -> None:
        self.loop = self.case.row.start(self.local)
        torch.manual_seed(1 + self.local.rank)  # from now on, each process has its own batches

    def steps(self, begin: int, end: int) -> Iterable[int]:
        """Count steps. distsgd knows by itself where to begin."""
        return self.loop.optimizer.steps(end) if self.loop.optimizer else range(begin, end)

    def backward(self) -> None:
        self.case.workload.loss(self.loop.model).backward()

    def update(self, frees_gradients: bool = True) -> None:
        self.loop.step()
        self.local.inner.zero_grad(frees_gradients)

    def step(self, frees_gradients: bool = True) -> None:
        self.backward()
        self.update(frees_gradients)
