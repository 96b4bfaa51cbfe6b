"""Finds out whether a batch can be cut without changing its loss, and how its parts then count."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor

from distsgd.split_batch.options import Cutting, Loss

ROUNDING = 1e-4  # of a loss
COARSE_ROUNDING = 0.01  # in 16 bits, or with TF32


def tensors_in(batch: Any) -> list[Tensor]:
    """The likeliest labels come first."""
    if isinstance(batch, Mapping):
        return tensors_in([batch[key] for key in sorted(batch, key=lambda key: ("label" in str(key), str(key)))])
    if isinstance(batch, list | tuple):
        return [tensor for each in reversed(batch) for tensor in tensors_in(each)]
    return [batch] if isinstance(batch, Tensor) else []


def labels_of(batch: Any, cutting: Cutting) -> Tensor:
    return tensors_in(batch)[cutting.tensor][..., cutting.skipped :]


def tokens_of(batch: Any, cutting: Cutting, samples: int, class_weights: Tensor | None = None) -> list[float]:
    return counted(labels_of(batch, cutting), cutting, samples, class_weights)


def counted(labels: Tensor, cutting: Cutting, samples: int, class_weights: Tensor | None) -> list[float]:
    """Count the labels of each sample. If the samples are packed into fewer rows, the first gets all."""
    counts = labels.ne(cutting.ignored)
    if cutting.has_class_weights and class_weights is not None:
        counts = counts * class_weights.to(labels.device, torch.float32)[(labels * counts).long()]
    sums: list[float] = counts.reshape(len(labels), -1).sum(1).tolist()
    return sums if len(sums) == samples else [sum(sums), *[0] * (samples - 1)]


def ways_to_count(batch: Any, ignored: int, has_class_weights: bool = False) -> Iterator[Cutting]:
    for place, each in enumerate(tensors_in(batch)):
        starts = (0, 1) if each.dim() > 1 else (0,) * (has_class_weights and each.dim() == 1)
        if not each.is_floating_point():
            yield from (Cutting(Loss.TOKEN_MEAN, place, ignored, skipped, has_class_weights) for skipped in starts)


def by_labels(batch: Any, has_class_weights: bool = False) -> list[Cutting]:
    """Return the ways in which the models of transformers count."""
    labels = batch.get("labels") if isinstance(batch, Mapping) else None
    return [way for way in ways_to_count(batch, -100, has_class_weights) if tensors_in(batch)[way.tensor] is labels]


def weights_by_way(
    whole: Any, parts: Sequence[Any], sizes: Sequence[int], class_weights: Tensor | None = None
) -> dict[Cutting, list[float]]:
    """Return the weight of each part's loss, for each way in which the loss of the whole may follow from them."""
    ways = [*by_labels(whole, True), *by_labels(whole)] if class_weights is not None else by_labels(whole)
    counts = {way: [sum(tokens_of(each, way, 1, class_weights)) for each in parts] for way in ways}
    counts[Cutting(Loss.MEAN)] = [*sizes]
    weights = {way: [count / (sum(each) or 1) for count in each] for way, each in counts.items()}
    return weights | {Cutting(Loss.SUM): [1.0] * len(parts)}


def fitting(
    ways: Mapping[Cutting, list[float]], whole: float, parts: Sequence[float], is_coarse: bool
) -> dict[Cutting, list[float]]:
    """Keep the ways that give the loss of the whole. The closest comes first."""
    errors = {
        way: abs(whole - sum(weight * loss for weight, loss in zip(weights, parts, strict=True) if weight))
        for way, weights in ways.items()
    }
    tolerance = (COARSE_ROUNDING if is_coarse else ROUNDING) * abs(whole)
    return {way: ways[way] for way in sorted(ways, key=errors.__getitem__) if errors[way] <= tolerance}
