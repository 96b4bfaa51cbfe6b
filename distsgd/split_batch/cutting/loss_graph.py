"""Reads how a batch can be cut from the last operations of a loss that only the script can compute.

A loss must add up terms that are all means over samples, all means over tokens, or all sums. Any other stays whole.
So does one in which a single summand sends gradients to the outputs of several samples.
"""

import math
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import BackwardCFunction
from torch.autograd.graph import GradientEdge

from distsgd.split_batch.cutting.losses import by_labels, labels_of, tokens_of, ways_to_count
from distsgd.split_batch.options import Cutting, Loss

MEAN = 1  # torch's numbers for a loss's reduction
SUM = 2
NEAR = 24  # operations between a loss and the comparison of its samples
LAYER = re.compile(r"Mm|Addmm|Convolution|Embedding|CompiledFunction|.*Rnn")
LINEAR = re.compile(r"(Add|Sub|Rsub|Neg|Clone|ToCopy|View|Squeeze|Unsqueeze|Stack|Alias)Backward")
PAIRS = re.compile(r"(Mm|Cdist|EuclideanDist)Backward")
OUTPUT = re.compile(rf"{LAYER.pattern}|.*BatchNorm|_DDPSink")  # where the model ends, and the loss begins
OF_PYTHON = torch.int64, torch.float64  # the types in which a graph keeps plain numbers
TRIED_SUMMANDS = 4
JOINT = Cutting(Loss.JOINT)


def by_its_graph(loss: Tensor, batch: Any, samples: int, may_differentiate: bool = True) -> Cutting:
    """Call this before the backward pass. A sharded model cannot be differentiated twice."""
    try:
        if _compares_samples([*_nodes(loss.grad_fn)], samples):
            return JOINT
        terms = [(node, divisor) for node, divisor in _terms(loss) if _is_computed(node)]
        kinds = {_kind_of(node, divisor, batch, samples) for node, divisor in terms} or {Cutting(Loss.MEAN)}
        weighted = [node for node, _ in terms if _class_weights(node) is not None]
        if len(kinds) > 1 or len(weighted) > 1 or JOINT in kinds or (Cutting(Loss.SUM) in kinds and has_penalty(loss)):
            return JOINT
        if may_differentiate and any(_couples_samples(node, samples, loss.device) for node, _ in terms):
            return JOINT
    except (AttributeError, RuntimeError):  # torch has changed what its graph tells
        return JOINT
    return kinds.pop()


def class_weights_of(loss: Tensor) -> Tensor | None:
    with suppress(AttributeError, RuntimeError):
        return next((each for node, _ in _terms(loss) if (each := _class_weights(node)) is not None), None)
    return None


def form_of(loss: Tensor) -> tuple[tuple[str, bool], ...]:
    """Return the last operation of each term, and whether it has class weights. That is quick to read."""
    with suppress(AttributeError, RuntimeError):
        return tuple((node.name(), _class_weights(node) is not None) for node, _ in _terms(loss))
    return ()


def is_narrow(loss: Tensor) -> bool:
    """Return whether one of its last operations has used a type such as bfloat16."""
    with suppress(AttributeError, RuntimeError):
        return any(each.dtype.itemsize < 4 for node in _nodes(loss.grad_fn) for each in node._input_metadata)
    return True


def has_penalty(loss: Tensor) -> bool:
    """Each part of a sum would add such a term in full."""
    return not all(_is_computed(node) for node, _ in _terms(loss))


def constants_of(loss: Tensor) -> list[Tensor]:
    """Return the weights for classes, and what divides each summand. A script may compute them from its batch."""
    names = {"NllLoss": "_saved_weight", "BinaryCrossEntropyWithLogits": "_saved_pos_weight"}
    with suppress(AttributeError, RuntimeError):
        nodes = _nodes(loss.grad_fn)
        found = [getattr(node, name) for node in nodes for kind, name in names.items() if node.name().startswith(kind)]
        return [each for each in (*found, *_divisors(loss)) if each is not None]
    return []


def _divisors(loss: Tensor) -> Iterator[Tensor]:
    """Plain numbers and counts are left out."""
    for node in _nodes(loss.grad_fn, ends_at_outputs=True):
        if node.name().startswith("DivBackward") and _shape(node) and _inputs(node) == [node.next_functions[0][0]]:
            divisor = node._saved_other
            if divisor.numel() == 1 and divisor.dtype not in OF_PYTHON and not float(divisor).is_integer():
                yield divisor


def looks_normalized(loss: Tensor, samples: int) -> bool:
    """Return whether a factor for each sample has the sum, mean or maximum 1, or the mean 0."""
    with suppress(AttributeError, RuntimeError):
        for factor in (each.detach().float() for each in _factors(loss) if each.numel() == samples):
            if not ((factor == 0) | (factor == 1)).all():
                figures = torch.stack([factor.sum(), factor.mean(), factor.max(), 1 + factor.mean() / factor.norm()])
                if ((figures - 1).abs() < 1e-5).any():
                    return True
    return False


def _factors(loss: Tensor) -> Iterator[Tensor]:
    for node in _nodes(loss.grad_fn, ends_at_outputs=True):
        if node.name().startswith("MulBackward") and len(_inputs(node)) == 1:
            yield node._saved_other if node.next_functions[0][0] else node._saved_self
        elif node.name().startswith("BinaryCrossEntropy") and node._saved_weight is not None:
            yield node._saved_weight


def targets_of(loss: Tensor) -> list[Tensor]:
    """Return the labels or values with which torch's own loss functions have compared the model's outputs."""
    with suppress(AttributeError, RuntimeError):
        return [node._saved_target for node in _nodes(loss.grad_fn) if hasattr(type(node), "_saved_target")]
    return []


def is_sum_divided_by(loss: Tensor, number: int) -> bool:
    """On a whole batch, a sum that is divided by the configured batch size looks like a mean."""
    try:
        terms = [(node, divisor) for node, divisor in _terms(loss) if _is_computed(node)]
    except (AttributeError, RuntimeError):
        return False
    return bool(terms) and all(_is_sum(node) and math.isclose(divisor, number, rel_tol=1e-6) for node, divisor in terms)


def _class_weights(node: Any) -> Tensor | None:
    """Return those by which a mean is divided. In a sum, they change nothing for us."""
    is_mean = node.name().startswith("NllLoss") and node._saved_reduction == MEAN
    return node._saved_weight if is_mean else None


def _is_sum(node: Any) -> bool:
    return bool(node.name().startswith("Sum") or getattr(node, "_saved_reduction", None) == SUM)


def _is_mean(node: Any) -> bool:
    return bool(node.name().startswith("Mean") or getattr(node, "_saved_reduction", None) == MEAN)


def _inputs(node: Any) -> list[Any]:
    return [each for each, _ in node.next_functions if each is not None]


def _shape(node: Any) -> tuple[int, ...]:
    return tuple(node._input_metadata[0].shape)


def _nodes(last: Any, ends_at_outputs: bool = False) -> Iterator[Any]:
    seen = set()
    layer = [last]
    for _ in range(NEAR):
        layer = [each for each in dict.fromkeys(layer) if each not in seen]
        seen.update(layer)
        yield from layer
        layer = [each for each in layer if not (ends_at_outputs and OUTPUT.match(each.name()))]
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


def _couples_samples(reduction: Any, samples: int, device: torch.device) -> bool:
    """Differentiate single summands. Each may only reach one sample's share of an output, whatever the rounding."""
    node, number = reduction.next_functions[0]
    if node is None or isinstance(reduction, BackwardCFunction) or OUTPUT.match(node.name()):
        return False
    form = node._input_metadata[number]
    nodes = _nodes(node, ends_at_outputs=True)
    outputs = [each for each in nodes if OUTPUT.match(each.name()) and _shape(each)[:1] > (1,)]
    count = math.prod(form.shape)
    for place in {(count - 1) * each // (TRIED_SUMMANDS - 1) for each in range(TRIED_SUMMANDS)} if outputs else ():
        summand = torch.zeros(count, dtype=form.dtype, device=device)
        summand[place] = 1
        edges = [GradientEdge(each, 0) for each in outputs]
        reached = torch.autograd.grad(
            [GradientEdge(node, number)], edges, [summand.view(form.shape)], retain_graph=True, allow_unused=True
        )
        if any(int(each.count_nonzero()) * samples > each.numel() for each in reached if each is not None):
            return True
    return False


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
            is_no_count = _is_mean(edges[0][0]) or not divisor.is_integer()  # as a mask's mean, or a sum of weights
            if node._saved_other.dtype not in OF_PYTHON and is_no_count:
                yield node, divisor
                continue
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
    divisor *= _divisor_before(node)
    is_nll = name.startswith("NllLoss")
    ignored = (node._saved_ignore_index + 2**63) % 2**64 - 2**63 if is_nll else -100
    values = node._saved_target.numel() if is_nll else math.prod(_shape(_inputs(node)[0]))
    if _is_mean(node) and math.isclose(divisor * samples, 1):  # times the size of this batch, or of any
        return JOINT
    if _class_weights(node) is not None:
        target = node._saved_target.flatten().cpu()
        ways = ways_to_count(batch, ignored, has_class_weights=True)
        return next((way for way in ways if torch.equal(labels_of(batch, way).flatten().cpu().long(), target)), JOINT)
    if is_nll and reduction == MEAN:
        is_plain = values > samples or ignored == -100
        return _mean_over(float(node._saved_total_weight), values, batch, samples, ignored) if is_plain else JOINT
    if _is_mean(node):
        return Cutting(Loss.MEAN) if values % samples == 0 else JOINT
    if _is_sum(node):
        is_sum = divisor <= 2 and divisor != samples  # as with the usual half of a square
        return Cutting(Loss.SUM) if is_sum else _mean_over(divisor, values, batch, samples, ignored)
    return JOINT


def _divisor_before(node: Any) -> float:
    """A script may divide each summand, instead of their sum."""
    first = node.next_functions[0][0]
    is_division = node.name().startswith("Sum") and first.name().startswith("DivBackward") and len(_inputs(first)) == 1
    if not is_division or first.next_functions[0][0] is None or first._saved_other.numel() > 1:
        return 1.0
    return abs(float(first._saved_other))


def _mean_over(count: float, values: int, batch: Any, samples: int, ignored: int) -> Cutting:
    """Explain the number by which a sum of so many `values` is divided. It may count labels, or the ones of a mask."""
    if math.isclose(count, samples, rel_tol=1e-6):
        return Cutting(Loss.MEAN)
    for way in (*ways_to_count(batch, ignored), *ways_to_count(batch, 0)):
        if sum(tokens_of(batch, way, 1)) == count:
            return way
    return Cutting(Loss.MEAN) if count == values else JOINT
