"""Lets the tensors of a message count with the size that their encoding declares, so that nobody must pack bits."""

from collections.abc import Sequence

from torch import Tensor

RATIO = "declared_ratio"  # the attribute of such a tensor: its declared size over its real size


def declare(parts: Sequence[Tensor], nbytes: float) -> None:
    """Let the parts count as `nbytes` together."""
    for part in parts if (real := sum(part.nbytes for part in parts)) else ():
        setattr(part, RATIO, nbytes / real)


def ratio_of(part: object) -> float:
    return getattr(part, RATIO, 1.0)


def counted_bytes(part: Tensor) -> int:
    return round(part.nbytes * ratio_of(part))


def counted_as(copy: Tensor, original: object) -> Tensor:
    """Let a copy or a slice of a part count as the original does."""
    if hasattr(original, RATIO):
        setattr(copy, RATIO, ratio_of(original))
    return copy
