"""Normalizations without batch statistics, which suit workers with different data (Hsieh et al., arXiv:1910.00189)."""

import torch
from torch import Tensor, nn
from torchvision.models.resnet import BasicBlock

from distsgd.errors import require

GROUPS = {"group": 2, "evo": 32}  # as in Hsieh et al., and in EvoNorm's paper


class EvoNorm(nn.Module):
    """EvoNorm-S0, which replaces a normalization and its ReLU (Liu et al., NeurIPS 2020, arXiv:2004.02967).

    y = x sigmoid(v x) / std(x) gamma + beta, where std is taken over each sample's group of channels.
    """

    def __init__(self, groups: int, channels: int, eps: float = 1e-5) -> None:
        super().__init__()
        self.groups = groups
        self.eps = eps
        self.weight = nn.Parameter(torch.ones(channels))
        self.bias = nn.Parameter(torch.zeros(channels))
        self.v = nn.Parameter(torch.ones(channels))

    def forward(self, x: Tensor) -> Tensor:
        """(B, C, H, W) -> (B, C, H, W)."""
        grouped = torch.unflatten(x, 1, (self.groups, -1))
        variance = grouped.var((2, 3, 4), correction=0, keepdim=True)
        normalized = (grouped * torch.rsqrt(variance + self.eps)).flatten(1, 2)
        gate = torch.sigmoid(self.v[:, None, None] * x)
        return normalized * gate * self.weight[:, None, None] + self.bias[:, None, None]


class _EvoBlock(nn.Module):
    """A residual block whose first normalization and ReLU are one EvoNorm."""

    def __init__(self, block: BasicBlock, evo: EvoNorm) -> None:
        super().__init__()
        self.residual = nn.Sequential(block.conv1, evo, block.conv2, block.bn2)
        self.shortcut = block.downsample or nn.Identity()

    def forward(self, x: Tensor) -> Tensor:
        return torch.relu(self.residual(x) + self.shortcut(x))


def replace_batch_norm_(net: nn.Module, norm: str, groups: int | None) -> None:
    """Give a ResNet of basic blocks another normalization, in place. Each new layer keeps the gamma of the old one.

    With "evo", a BatchNorm that no ReLU follows becomes a GroupNorm. A layer has at most one group per channel.
    """
    require(norm in ("batch", *GROUPS), "model.norm", norm, "must be batch, group or evo")
    if norm == "batch":
        require(groups is None, "model.groups", groups, "BatchNorm has none", "add model.norm=group or model.norm=evo")
        return
    count = GROUPS[norm] if groups is None else groups
    is_power = type(count) is int and count > 0 and count & (count - 1) == 0
    require(is_power, "model.groups", count, "must divide the channels of every layer", "use 1, 2, 4, 8, ...")
    for parent in [*net.modules()]:
        for name, layer in parent.named_children():
            if isinstance(layer, nn.BatchNorm2d):
                replacement = nn.GroupNorm(min(count, layer.num_features), layer.num_features)
                replacement.weight = layer.weight
                setattr(parent, name, replacement)
    if norm == "evo":
        _merge_with_relu_(net)


def _merge_with_relu_(net: nn.Module) -> None:
    for parent in [*net.modules()]:
        for name, block in parent.named_children():
            if isinstance(block, BasicBlock):
                setattr(parent, name, _EvoBlock(block, EvoNorm(block.bn1.num_groups, block.bn1.num_channels)))
    _, (first, stem), (relu, _), *_ = net.named_children()
    assert isinstance(stem, nn.GroupNorm)
    setattr(net, first, EvoNorm(stem.num_groups, stem.num_channels))
    setattr(net, relu, nn.Identity())
