"""Reads how a batch can be cut from the last operations of a loss that only the script can compute.

A loss must add up terms that are all means over samples, all means over tokens, or all sums. Any other stays whole.
"""

import math
import re
from collections.abc import Iterator
from typing import Any

from torch import Tensor
from torch.autograd.function import BackwardCFunction

from distsgd.own_loop.split.losses import by_labels, tokens_of, ways_to_count
from distsgd.own_loop.split.terms import Cutting, Loss

MEAN = 1  # torch's numbers for a loss's reduction
SUM = 2
NEAR = 24  # operations between a loss and the comparison of its samples
LAYER = re.compile(r"Mm|Addmm|Convolution|Embedding|CompiledFunction|.*Rnn")
LINEAR = re.compile(r"(Add|Sub|Rsub|Neg|Clone|ToCopy|View|Squeeze|Unsqueeze|Stack|Alias)Backward")
PAIRS = re.compile(r"(Mm|Cdist|EuclideanDist)Backward")
JOINT = Cutting(Loss.JOINT)


def by_its_graph(loss: Tensor, batch: Any, samples: int) -> Cutting:
    """Call this before the backward pass."""
    try:
        if _compares_samples([*_nodes(loss.grad_fn)], samples):
            return JOINT
        terms = [_kind_of(node, divisor, batch, samples) for node, divisor in _terms(loss) if _is_computed(node)]
    except (AttributeError, RuntimeError):  # torch has changed what its graph tells
        return JOINT
    return terms[0] if len({each.loss for each in terms}) == 1 else JOINT if terms else Cutting(Loss.MEAN)


def is_sum_divided_by(loss: Tensor, number: int) -> bool:
    """On a whole batch, a sum that is divided by the configured batch size looks like a mean."""
    try:
        terms = [(node, divisor) for node, divisor in _terms(loss) if _is_computed(node)]
    except (AttributeError, RuntimeError):
        return False
    return bool(terms) and all(_is_sum(node) and math.isclose(divisor, number, rel_tol=1e-6) for node, divisor in terms)


def _is_sum(node: Any) -> bool:
    return bool(node.name().startswith("Sum") or getattr(node, "_saved_reduction", None) == SUM)


def _inputs(node: Any) -> list[Any]:
    return [each for each, _ in node.next_functions if each is not None]


def _shape(node: Any) -> tuple[int, ...]:
    return tuple(node._input_metadata[0].shape)


def _nodes(last: Any) -> Iterator[Any]:
    seen = set()
    layer = [last]
    for _ in range(NEAR):
        layer = [each for each in dict.fromkeys(layer) if each not in seen]
        seen.update(layer)
        yield from layer
        layer = [earlier for each in layer for earlier in _inputs(each)]


def _is_computed(node: Any) -> bool:
    """Return whether a value comes from the samples, and not only from the weights, as a penalty does."""
    nodes = [*_nodes(node)]
    goes_on = not {each for node in nodes for each in _inputs(node)} <= {*nodes}
    return goes_on or any(LAYER.match(each.name()) for each in nodes)


def _compares_samples(nodes: list[Any], samples: int) -> bool:
    """Look for a product of two computed matrices, and for samples that are broadcast against each other."""
    for node in nodes:
        is_product = PAIRS.match(node.name()) or (node.name().startswith("Bmm") and _shape(node)[:2] == (1, samples))
        if is_product and sum(map(_is_computed, _inputs(node))) == 2:
            return True
    starts = {_shape(each)[:2] for each in nodes if not isinstance(each, BackwardCFunction) and _inputs(each)}
    return any({(1, count), (count, 1), (count, count)} <= starts for count in (samples, 2 * samples))


def _terms(loss: Tensor) -> Iterator[tuple[Any, float]]:
    """Yield what the loss adds up, each with the number by which it was divided first."""
    waiting: list[tuple[Any, int, float]] = [(loss.grad_fn, loss.output_nr, 1.0)]
    seen = set()
    while waiting:
        node, output, divisor = entry = waiting.pop()
        if node is None or entry in seen:
            continue
        seen.add(entry)
        name = node.name()
        edges = node.next_functions
        if name.startswith("_DDPSink"):
            edges = edges[output : output + 1]
        elif name.startswith("DivBackward") and edges[0][0] and len(_inputs(node)) == 1:
            divisor = abs(float(node._saved_other))
        elif name.startswith("MulBackward") and len(_inputs(node)) == 1:
            divisor = 1 / (abs(float(node._saved_other if edges[0][0] else node._saved_self)) or 1)
        elif not (LINEAR.match(name) or (name.startswith(("Mean", "Sum")) and _has_only_losses(edges[0][0]))):
            yield node, divisor
            continue
        waiting += [(each, number, divisor) for each, number in reversed(edges)]


def _has_only_losses(node: Any) -> bool:
    return not _shape(node) or (node.name().startswith("Stack") and len(_shape(node)) == 1)


def _kind_of(node: Any, divisor: float, batch: Any, samples: int) -> Cutting:
    name = node.name()
    if isinstance(node, BackwardCFunction):  # a compiled or fused loss shows nothing of its own
        return next(iter(by_labels(batch)), Cutting(Loss.MEAN))
    reduction = getattr(node, "_saved_reduction", None)
    is_nll = name.startswith("NllLoss")
    ignored = (node._saved_ignore_index + 2**63) % 2**64 - 2**63 if is_nll else -100
    values = node._saved_target.numel() if is_nll else math.prod(_shape(_inputs(node)[0]))
    if is_nll and reduction == MEAN:
        is_plain = node._saved_weight is None and (values > samples or ignored == -100)
        return _mean_over(float(node._saved_total_weight), values, batch, samples, ignored) if is_plain else JOINT
    if name.startswith("Mean") or reduction == MEAN:
        return Cutting(Loss.MEAN) if values % samples == 0 else JOINT
    if _is_sum(node):
        is_sum = divisor <= 2 and divisor != samples  # as with the usual half of a square
        return Cutting(Loss.SUM) if is_sum else _mean_over(divisor, values, batch, samples, ignored)
    return JOINT


def _mean_over(count: float, values: int, batch: Any, samples: int, ignored: int) -> Cutting:
    """Explain the number by which a sum of so many `values` is divided. It may count labels, or the ones of a mask."""
    if math.isclose(count, samples, rel_tol=1e-6):
        return Cutting(Loss.MEAN)
    for way in (*ways_to_count(batch, ignored), *ways_to_count(batch, 0)):
        if sum(tokens_of(batch, way, 1)) == count:
            return way
    return Cutting(Loss.MEAN) if count == values else JOINT
