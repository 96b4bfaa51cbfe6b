"""Finds out whether a batch can be cut without changing its loss, and how its parts then count."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor

from distsgd.own_loop.split.terms import Cutting, Loss

MEAN, SUM = 1, 2  # torch's numbers for a loss's reduction
TOLERANCE = 0.01  # of a loss that was computed in 16 bits
LAYERS = "Mm", "Addmm", "Convolution", "Embedding", "CompiledFunction"
NEAR = 24  # operations between a loss and the comparison of its samples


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


def _ways_to_count(batch: Any, ignored: int) -> Iterator[Cutting]:
    for place, each in enumerate(tensors_in(batch)):
        if each.dim() > 1 and not each.is_floating_point():
            yield from (Cutting(Loss.TOKEN_MEAN, place, ignored, skipped) for skipped in (0, 1))


def _by_labels(batch: Any) -> list[Cutting]:
    """Return the ways in which the models of transformers count."""
    labels = batch.get("labels") if isinstance(batch, Mapping) else None
    return [way for way in _ways_to_count(batch, -100) if tensors_in(batch)[way.tensor] is labels]


def by_trying(loss_of: Callable[[Any], float], whole: Any, parts: Sequence[Any], sizes: Sequence[int]) -> Cutting:
    """Compare the loss of a batch with those of its parts. In a tie, tokens count rather than samples."""
    counts = {way: [sum(tokens_of(each, way, 1)) for each in parts] for way in _by_labels(whole)}
    counts[Cutting(Loss.MEAN)] = [*sizes]
    weights = {way: [count / max(1, sum(each)) for count in each] for way, each in counts.items()}
    weights[Cutting(Loss.SUM)] = [1.0] * len(parts)
    expected, *losses = map(loss_of, (whole, *parts))
    errors = {
        way: abs(expected - sum(weight * loss for weight, loss in zip(each, losses, strict=True) if weight))
        for way, each in weights.items()
    }
    fitting = [way for way, error in errors.items() if error <= TOLERANCE * abs(expected)]
    return min(fitting, key=errors.__getitem__, default=Cutting(Loss.JOINT))


def by_its_graph(loss: Tensor, batch: Any, samples: int) -> Cutting:
    """Read the last operations of a loss that only the script can compute. Call this before its backward pass."""
    nodes = [*_nodes(loss.grad_fn, NEAR)]
    if samples > 1 and any(_compares_samples(node, samples) for node in nodes):
        return Cutting(Loss.JOINT)
    for node in nodes:
        if node.name().startswith("NllLoss") and node._saved_reduction == MEAN:
            ignored = (node._saved_ignore_index + 2**63) % 2**64 - 2**63
            counted = float(node._saved_total_weight)
            for way in _ways_to_count(batch, ignored) if node._saved_target.numel() > samples else ():
                if sum(tokens_of(batch, way, 1)) == counted:
                    return way
    if _is_sum(loss.grad_fn):
        return Cutting(Loss.SUM)
    is_hidden = not any(node.name().startswith("NllLoss") for node in nodes)  # as in a compiled or fused loss
    return next(iter(_by_labels(batch) * is_hidden), Cutting(Loss.MEAN))


def _nodes(last: Any, depth: int) -> Iterator[Any]:
    seen = set()
    layer = [last]
    for _ in range(depth):
        layer = [each for each in dict.fromkeys(layer) if each is not None and each not in seen]
        seen.update(layer)
        yield from layer
        layer = [earlier for each in layer for earlier, _ in each.next_functions]


def _compares_samples(node: Any, samples: int) -> bool:
    """Return whether an operation scores each sample against the others."""
    name = node.name()
    if name.startswith("NllLoss"):
        target = node._saved_target
        is_wide = node._saved_self.shape[-1] in (samples, 2 * samples, 3 * samples)
        return samples > 3 and is_wide and torch.equal(target, torch.arange(samples, device=target.device))
    if not name.startswith(("Mm", "Cdist", "EuclideanDist")):
        return False
    return all(any(each.name().startswith(LAYERS) for each in _nodes(side, NEAR)) for side, _ in node.next_functions)


def _is_sum(node: Any) -> bool:
    """Return whether a loss adds up its samples, and does not divide the sum."""
    if node is None:
        return False
    name = node.name()
    if name.startswith(("Add", "Sub", "Neg", "Mul", "ToCopy")) and not name.startswith("Addmm"):
        terms = [each for each, _ in node.next_functions if each is not None]
        return all(_is_sum(each) for each in terms)
    return name == "SumBackward0" or getattr(node, "_saved_reduction", None) == SUM
