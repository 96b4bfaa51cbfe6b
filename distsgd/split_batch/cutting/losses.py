"""The ways in which the loss of a batch may follow from those of its parts."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from distsgd.split_batch.logs import MOST_VALUES, code_of
from distsgd.split_batch.options import Cutting, Loss

IGNORED = -100  # torch's default for a label that does not count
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


def size_and_labels(sample: Any) -> list[float]:
    """Return a key by which unlike samples lie far apart."""
    tensors = [each for each in tensors_in(sample) if each.layout is torch.strided]
    labels = [each[each != IGNORED] for each in tensors if not each.is_floating_point()]
    counts = [int(each.count_nonzero()) for each in labels]
    return [sum(each.numel() for each in tensors), *map(len, labels), *counts, *(int(each.sum()) for each in labels)]


def weights_by_way(
    whole: Any, parts: Sequence[Any], sizes: Sequence[int], totals: Mapping[int, float], class_weights: Tensor | None
) -> dict[Cutting, list[float]]:
    """Return the weight of each part's loss, for each way in which the loss of the whole may follow from them.

    Ways may agree on these samples. So those come first that give the `totals` of the loss, by ignored label.
    """
    of_loss = [
        way
        for ignored, total in totals.items()
        for way in _ways_to_count(whole, ignored, class_weights)
        if math.isclose(sum(tokens_of(whole, way, 1, class_weights)), total, rel_tol=COARSE_ROUNDING)
    ]
    of_sequences = [way for way in of_loss if way.has_class_weights or tensors_in(whole)[way.tensor].dim() > 1]
    others = [way for each in (IGNORED, 0) for way in _ways_to_count(whole, each, None)]
    weights = {}
    for way in (*of_sequences, Cutting(Loss.MEAN), *of_loss, *others):
        counts = sizes if way.loss == Loss.MEAN else [sum(tokens_of(each, way, 1, class_weights)) for each in parts]
        weights[way] = [count / (sum(counts) or 1) for count in counts]
    return weights | {Cutting(Loss.SUM): [1.0] * len(parts)}


def _ways_to_count(batch: Any, ignored: int, class_weights: Tensor | None) -> Iterator[Cutting]:
    for place, each in enumerate(tensors_in(batch)):
        if each.is_floating_point() or not (each.dim() and each.numel()):
            continue
        if class_weights is None or (((each >= 0) & (each < len(class_weights))) | (each == ignored)).all():
            for skipped in range(min(2, each.dim())):
                yield Cutting(Loss.TOKEN_MEAN, place, ignored, skipped, class_weights is not None)


def fitting(
    ways: Mapping[Cutting, list[float]], whole: Any, parts: Sequence[Any], is_coarse: bool
) -> dict[Cutting, list[float]]:
    """Keep the ways that give the number or array of the whole. Their order stays."""
    tolerance = COARSE_ROUNDING if is_coarse else ROUNDING
    return {way: weights for way, weights in ways.items() if _error(weights, whole, parts) <= tolerance}


def with_logs(
    cutting: Cutting, ways: Mapping[Cutting, list[float]], logged: Sequence[Mapping[str, Any]], is_coarse: bool
) -> tuple[Cutting, list[int]]:
    """Find the way of each value that was `logged` of the whole and its parts, and return its code. Zeros fit any."""
    whole, *parts = logged
    proven = []
    names = [name for name in whole if any(np.any(each.get(name)) for each in logged)]
    for name in names:
        values = [each.get(name, math.nan) for each in parts]
        has_tokens = Loss.TOKEN_MEAN in (cutting.loss, cutting.logs)
        own = cutting._replace(loss=Loss.TOKEN_MEAN, logs=Loss.UNKNOWN)
        usable = {way: each for way, each in ways.items() if way == own or way.loss != own.loss or not has_tokens}
        if found := fitting(usable, whole[name], values, is_coarse):
            best = min(found, key=lambda way: round(_error(ways[way], whole[name], values), 5))
            proven.append(code_of(name, best.loss))
            cutting = best._replace(loss=cutting.loss, logs=best.loss) if best.loss == own.loss else cutting
    return cutting._replace(logs=Loss.JOINT) if len(names) > len(proven[:MOST_VALUES]) else cutting, proven


def _error(weights: Sequence[float], whole: Any, parts: Sequence[Any]) -> float:
    """It is relative to the largest of them."""
    joined = sum(weight * np.asarray(each) for weight, each in zip(weights, parts, strict=True) if weight)
    return float(np.abs(whole - joined).sum()) / (max(float(np.abs(each).sum()) for each in (whole, *parts)) or 1)
