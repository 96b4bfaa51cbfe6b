"""A hand-written training step in plain torch: the baseline of the benchmarks."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

from distsgd.runner.problems.optimizer import OURS
from distsgd.runner.settings.schema import Config


def optimizer_of(model: nn.Module, config: Config, fused: bool | None = None) -> torch.optim.Optimizer:
    """Return torch's SGD for images. For text, return fused AdamW with weight decay on matrices only."""
    settings = {k: v for k, v in config["optimizer"].items() if k not in {"_target_", *OURS}}
    if config.get("judged_by") != "loss":
        return torch.optim.SGD(model.parameters(), fused=fused, **settings)
    matrices: dict[str, Any] = {"params": [p for p in model.parameters() if p.dim() > 1]}
    rest: dict[str, Any] = {"params": [p for p in model.parameters() if p.dim() <= 1], "weight_decay": 0.0}
    return torch.optim.AdamW([matrices, rest], fused=True, **settings)


def step(model: nn.Module, optimizer: torch.optim.Optimizer, batch: tuple[Tensor, Tensor], config: Config) -> None:
    inputs, targets = batch
    optimizer.zero_grad()
    cross_entropy(model(inputs).flatten(0, targets.dim() - 1), targets.flatten()).backward()
    if (longest := config["optimizer"].get("clip_norm")) is not None:
        nn.utils.clip_grad_norm_(model.parameters(), longest)
    optimizer.step()
