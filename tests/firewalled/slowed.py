"""A small model for run-experiment. It is slow while the working directory has a file `brake`."""

import math
import time
from pathlib import Path

import torch
from torch import Tensor, nn


class Slowed(nn.Module):
    def __init__(self, shape: torch.Size, classes: int) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), 32), nn.ReLU(), nn.Linear(32, classes))

    def forward(self, x: Tensor) -> Tensor:
        if self.training and Path("brake").exists():
            time.sleep(0.25)
        logits: Tensor = self.layers(x)
        return logits
