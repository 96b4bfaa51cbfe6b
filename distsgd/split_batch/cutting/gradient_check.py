"""Finds out by gradients how a batch can be cut. Losses tell little: a new model has nearly one on all samples."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.split_batch.options import Cutting, Loss

ROUNDING = 1e-3  # of a gradient
COARSE_NOISE = 0.1  # in 16 bits, or with TF32, one tensor may be so far off
COARSE_BIAS = 0.015  # but rounding has no direction, so it hardly changes the weight of a part
NEGLIGIBLE = 0.01  # of the largest gradient. A smaller one may consist of rounding alone


class Measured(NamedTuple):
    """A batch's loss, and some values from the gradients of some weights."""

    loss: float
    gradients: list[Tensor]


def best_way(
    ways: Mapping[Cutting, Sequence[float]], whole: Measured, parts: Sequence[Measured], is_coarse: bool
) -> Cutting:
    """Return the way whose weights turn the gradients of the parts into that of the whole. The first wins a tie."""
    errors = {way: _errors(whole, parts, weights) for way, weights in ways.items()}
    most_noise, most_bias = (COARSE_NOISE, COARSE_BIAS) if is_coarse else (ROUNDING, ROUNDING)
    fitting = [way for way, (noise, bias) in errors.items() if noise <= most_noise and bias <= most_bias]
    return min(fitting, key=lambda way: errors[way][1], default=Cutting(Loss.JOINT))


def _errors(whole: Measured, parts: Sequence[Measured], weights: Sequence[float]) -> tuple[float, float]:
    """Return the largest relative error of one tensor, and that of all tensors in the direction of one part."""
    pairs = zip(weights, parts, strict=True)
    counted = [[weight * each for each in part.gradients] for weight, part in pairs if weight]
    if not counted:
        return torch.inf, torch.inf
    by_tensor = [*map(torch.stack, zip(*counted, strict=True))]
    sizes = torch.stack([each.square().mean(1).sqrt().sum() for each in by_tensor])
    counts = sizes.new_tensor([len(each) for each in whole.gradients])
    scales = sizes.clamp(min=NEGLIGIBLE * float(sizes.max())) * counts.sqrt()
    errors = [(own - each.sum(0)) / scale for own, each, scale in zip(whole.gradients, by_tensor, scales, strict=True)]
    directions = torch.cat([each / scale for each, scale in zip(by_tensor, scales, strict=True)], 1)
    lengths = directions.norm(dim=1)
    along = directions @ torch.cat(errors) / lengths.clamp(min=1e-30)
    return max(float(each.norm()) for each in errors), float(along.abs().max() / lengths.sum())
