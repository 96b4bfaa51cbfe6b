"""The stacked version of each torch function that a model may call. Arguments have the names that torch gives them.

Layers for images see the k models side by side in the channels, (B, k C, H, W), so a convolution has k times as many
groups. Those that small networks spend their time in have their own backward pass, because autograd's costs more.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional as F  # noqa: N812  torch's usual name

from distsgd.runner.stacked_model.passes import Layer, Pass, Result, Weight

Function = Callable[..., Tensor]


class _Root(torch.autograd.Function):
    """A scalar that gives `value` the gradient `delta`. Passing `delta` to autograd would import sympy (0.3 s)."""

    @staticmethod
    def forward(context: Any, value: Tensor, delta: Tensor) -> Tensor:
        context.delta = delta
        return value.new_empty(())

    @staticmethod
    def backward(context: Any, _: Tensor) -> tuple[Tensor, None]:
        return context.delta, None


def _by_autograd(run: Pass, function: Function, inputs: Sequence[Tensor], weights: Sequence[Weight] = ()) -> Result:
    """Call `function(*inputs, *weights)`, with the weights of the k models joined in their first dimension."""
    # Unlike `detach`, `data` hides from autograd that later layers have added to other parts of xs.
    leaves = [each.data.requires_grad_() for each in (*inputs, *(each.of(run.xs).flatten(0, 1) for each in weights))]
    with torch.set_grad_enabled(run.out is not None):
        value = function(*leaves)

    def backward(delta: Tensor, goes_on: bool) -> Sequence[Tensor]:
        count = len(inputs) if goes_on else 0
        with torch.enable_grad():
            found = torch.autograd.grad(_Root.apply(value, delta), leaves[len(inputs) - count :])
        for weight, gradients in zip(weights, found[count:], strict=True):
            run.store(weight, gradients.unflatten(0, (len(run.xs), -1)))
        return found[:count]

    return value.detach(), backward


def _side_by_side(h: Tensor) -> Tensor:
    """(k, B, C, ...) -> (B, k C, ...), with the channels last in memory. It copies only if they are not."""
    k, batch, channels, *pixels = h.shape
    return h.movedim((0, 2), (-2, -1)).contiguous().view(-1).view(batch, *pixels, k * channels).movedim(-1, 1)


def _apart(h: Tensor, k: int) -> Tensor:
    return torch.unflatten(h, 1, (k, -1)).transpose(0, 1)


def _by_channels(run: Pass, function: Function, h: Tensor, *weights: Weight | None) -> Result:
    """Like `_by_autograd`, for a function of the models side by side."""
    own = [each for each in weights if each is not None]
    value, backward = _by_autograd(run, function, [_side_by_side(h)], own)
    k = len(run.xs) if own else len(h)
    return _apart(value, k), lambda delta, goes_on: [
        _apart(each, k) for each in backward(_side_by_side(delta), goes_on)
    ]


def linear(run: Pass, h: Tensor, weight: Weight, bias: Weight | None = None) -> Result:
    matrices = weight.of(run.xs)
    if h.shape[0] < matrices.shape[0]:  # all models share the input
        value = matrices.flatten(0, 1).mm(h[0].T).unflatten(0, (len(matrices), -1)).mT
    else:
        value = h.bmm(matrices.mT)
    if bias is not None:
        value += bias.of(run.xs).unsqueeze(1)

    def backward(delta: Tensor, goes_on: bool) -> Sequence[Tensor]:
        below = [delta.bmm(matrices)] if goes_on else []  # first, because the next lines may change the matrices
        run.place(weight).baddbmm_(delta.mT, h, beta=int(run.adds))
        if bias is not None:
            run.store(bias, delta.sum(1))
        return below

    return value, backward


def conv2d(
    run: Pass,
    h: Tensor,
    weight: Weight,
    bias: Weight | None = None,
    stride: Any = 1,
    padding: Any = 0,
    dilation: Any = 1,
    groups: int = 1,
) -> Result:
    def convolve(images: Tensor, kernels: Tensor, biases: Tensor | None = None) -> Tensor:
        kernels = kernels.to(memory_format=torch.channels_last)
        return F.conv2d(images, kernels, biases, stride, padding, dilation, len(h) * groups)

    return _by_channels(run, convolve, h, weight, bias)


def batch_norm(
    run: Pass, h: Tensor, mean: str | None, variance: str | None, weight: Weight, bias: Weight, **options: Any
) -> Result:
    kept = [run.buffers[name] for name in (mean, variance) if name is not None]
    joined = [each.flatten() for each in kept]
    statistics: Sequence[Tensor | None] = joined or (None, None)

    def normalize(h: Tensor, *weights: Any) -> Tensor:
        return F.batch_norm(h, statistics[0], statistics[1], *weights, **options)

    result = _by_channels(run, normalize, h, weight, bias)
    for buffer, updated in zip(kept, joined, strict=True):
        if options["training"] and not buffer.is_contiguous():
            buffer.copy_(updated.view_as(buffer))
    return result


def group_norm(run: Pass, h: Tensor, groups: int, weight: Weight, bias: Weight, eps: float) -> Result:
    def normalize(images: Tensor, *weights: Any) -> Tensor:
        return F.group_norm(images, len(h) * groups, *weights, eps=eps)  # type: ignore[misc]

    return _by_channels(run, normalize, h, weight, bias)


def layer_norm(run: Pass, h: Tensor, shape: Sequence[int], weight: Weight, bias: Weight, eps: float) -> Result:
    def normalize(h: Tensor, *weights: Tensor) -> Tensor:
        h = F.layer_norm(h, shape, eps=eps)
        own = [each.view(len(h), *[1] * (h.dim() - 1 - len(shape)), *shape) for each in weights]
        h = h * own[0] if own else h
        return h + own[1] if own[1:] else h

    return _by_autograd(run, normalize, [h], [each for each in (weight, bias) if each is not None])


def relu(run: Pass, h: Tensor) -> Result:
    value = h.relu()
    return value, lambda delta, _: [torch.ops.aten.threshold_backward.default(delta, value, 0)]


def reshape(run: Pass, h: Tensor, shape: tuple[int, ...]) -> Result:
    def backward(delta: Tensor, _: bool) -> Sequence[Tensor]:
        return [torch.empty_like(h).copy_(delta.reshape(h.shape))]  # the layers below are faster in their own layout

    return h.reshape(*h.shape[:2], *shape), backward


def _masked(h: Tensor, masks: Tensor, p: float) -> Result:
    factors = torch.empty_like(h).copy_(masks).div_(1 - p)
    return h * factors, lambda delta, _: [delta * factors]


def own_dropout(run: Pass, h: Tensor, p: float) -> Result:
    """`models.layers.Dropout`."""
    draws = h.new_empty(h.shape, dtype=torch.float32)
    for row, stream in zip(draws, run.generators("dropout"), strict=True):
        row.uniform_(generator=stream)
    return _masked(h, draws.ge_(p), p)


def torch_dropout(run: Pass, h: Tensor, p: float, training: bool, of_channels: bool = False) -> Result:
    """Torch's dropout as a CPU draws it."""
    masks = h.new_empty((*h.shape[:3], 1, 1) if of_channels else h.shape)
    for row, stream in zip(masks, run.generators("network"), strict=True):
        row.bernoulli_(1 - p, generator=stream)
    return _masked(h, masks, p)


def pooling(function: Function, run: Pass, h: Tensor, *args: Any, **kwargs: Any) -> Result:
    return _by_channels(run, lambda images: function(images, *args, **kwargs), h)


def entry_by_entry(function: Function, run: Pass, *args: Any, **kwargs: Any) -> Result:
    inputs = [each for each in args if isinstance(each, Tensor)]
    return _by_autograd(run, lambda *leaves: function(*leaves, *args[len(inputs) :], **kwargs), inputs)


def sample_by_sample(function: Function, run: Pass, *args: Any, **kwargs: Any) -> Result:
    """A function that treats each sample alike. It sees one batch of k B samples."""
    inputs = [each for each in args if isinstance(each, Tensor)]

    def joined(*leaves: Tensor) -> Tensor:
        value = function(*(each.flatten(0, 1) for each in leaves), *args[len(inputs) :], **kwargs)
        return value.view(*inputs[0].shape[:2], *value.shape[1:])

    return _by_autograd(run, joined, inputs)


def _cat(*args: Any, **kwargs: Any) -> Tensor:
    inputs = [each for each in args if isinstance(each, Tensor)]
    return torch.cat(inputs, *args[len(inputs) :], **kwargs)


def _named(names: str) -> list[Function]:
    """Return torch's functions and methods with these names."""
    return [getattr(owner, name) for name in names.split() for owner in (torch, F, Tensor) if hasattr(owner, name)]


ACTIVATIONS = "tanh sigmoid gelu silu elu selu celu leaky_relu relu6 hardtanh hardswish hardsigmoid softplus mish"
POOLINGS = "max_pool2d avg_pool2d adaptive_avg_pool2d adaptive_max_pool2d"
LAYERS: dict[Callable[..., Any], Layer] = {
    F.linear: linear,
    F.conv2d: conv2d,
    F.batch_norm: batch_norm,
    F.group_norm: group_norm,
    F.layer_norm: layer_norm,
    F.dropout: torch_dropout,
    F.dropout2d: partial(torch_dropout, of_channels=True),
    torch.cat: partial(sample_by_sample, _cat),
    Tensor.add_: partial(entry_by_entry, torch.add),
    **dict.fromkeys(_named("relu relu_"), relu),
    **dict.fromkeys(_named("view reshape flatten unflatten squeeze unsqueeze contiguous"), reshape),
    **{each: partial(pooling, each) for each in _named(POOLINGS)},
    **{each: partial(entry_by_entry, each) for each in _named(f"{ACTIVATIONS} add sub mul div neg")},
    **{each: partial(sample_by_sample, each) for each in _named("log_softmax softmax mean pad __getitem__")},
}
