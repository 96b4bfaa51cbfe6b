"""Finds out whether a batch can be cut without changing its loss, and how its parts then count."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from torch import Tensor

from distsgd.own_loop.split.terms import Cutting, Loss

ROUNDING = 1e-4  # of a loss
COARSE_ROUNDING = 0.01  # in 16 bits, or with TF32


def tensors_in(batch: Any) -> list[Tensor]:
    """The likeliest labels come first."""
    if isinstance(batch, Mapping):
        return tensors_in([batch[key] for key in sorted(batch, key=lambda key: ("label" in str(key), str(key)))])
    if isinstance(batch, list | tuple):
        return [tensor for each in reversed(batch) for tensor in tensors_in(each)]
    return [batch] if isinstance(batch, Tensor) else []


def tokens_of(batch: Any, cutting: Cutting, samples: int) -> list[int]:
    """Count them for each sample. If the samples are packed into fewer rows, the first gets all."""
    labels = tensors_in(batch)[cutting.tensor]
    counts = labels[..., cutting.skipped :].ne(cutting.ignored).reshape(len(labels), -1).sum(1).tolist()
    return counts if len(counts) == samples else [sum(counts), *[0] * (samples - 1)]


def ways_to_count(batch: Any, ignored: int) -> Iterator[Cutting]:
    for place, each in enumerate(tensors_in(batch)):
        if each.dim() > 1 and not each.is_floating_point():
            yield from (Cutting(Loss.TOKEN_MEAN, place, ignored, skipped) for skipped in (0, 1))


def by_labels(batch: Any) -> list[Cutting]:
    """Return the ways in which the models of transformers count."""
    labels = batch.get("labels") if isinstance(batch, Mapping) else None
    return [way for way in ways_to_count(batch, -100) if tensors_in(batch)[way.tensor] is labels]


def by_trying(
    loss_of: Callable[[Any], float], whole: Any, parts: Sequence[Any], sizes: Sequence[int], is_coarse: bool = False
) -> Cutting:
    """Compare the loss of a batch with those of its parts. In a tie, tokens count rather than samples."""
    counts = {way: [sum(tokens_of(each, way, 1)) for each in parts] for way in by_labels(whole)}
    counts[Cutting(Loss.MEAN)] = [*sizes]
    weights = {way: [count / max(1, sum(each)) for count in each] for way, each in counts.items()}
    weights[Cutting(Loss.SUM)] = [1.0] * len(parts)
    expected, *losses = map(loss_of, (whole, *parts))
    errors = {
        way: abs(expected - sum(weight * loss for weight, loss in zip(each, losses, strict=True) if weight))
        for way, each in weights.items()
    }
    tolerance = (COARSE_ROUNDING if is_coarse else ROUNDING) * abs(expected)
    fitting = [way for way, error in errors.items() if error <= tolerance]
    return min(fitting, key=errors.__getitem__, default=Cutting(Loss.JOINT))
