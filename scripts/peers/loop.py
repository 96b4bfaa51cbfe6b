"""What a row is: a way to turn one process's model and optimizer into a distributed training loop."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from torch import nn
from torch.distributed.device_mesh import DeviceMesh
from torch.optim import Optimizer

from distsgd.participant.optimizer import DistributedOptimizer

WORKERS = 2
OUTER_LR, OUTER_MOMENTUM = 0.7, 0.9


@dataclass
class Local:
    """What one process has before it starts to communicate. `shards` is its worker's mesh with FSDP2."""

    rank: int
    folder: Path
    period: int
    model: nn.Module
    inner: Optimizer
    shards: DeviceMesh | None


@dataclass
class Loop:
    """The module and the step that a training loop calls. Only distsgd's rows have an `optimizer`."""

    model: nn.Module
    step: Callable[[], object]
    optimizer: DistributedOptimizer | None = None


@dataclass(frozen=True)
class Row:
    """A round has `period` steps, in which the whole model is averaged once."""

    name: str
    period: int
    start: Callable[[Local], Loop]
    is_elastic: bool = False

    @property
    def is_ours(self) -> bool:
        return self.name.startswith("distsgd")
