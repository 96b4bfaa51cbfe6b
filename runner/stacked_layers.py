"""The gradients of one `nn.Sequential` at many parameter vectors, in one pass through its layers.

The images of k workers lie side by side in the channels, (B, k C, H, W), so a convolution has k times as many groups.
After `Flatten` the values are (k, B, F), and a linear layer is one batched product.
"""

from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F  # noqa: N812  torch's usual name

ENTRY_BY_ENTRY = (nn.ReLU, nn.LeakyReLU, nn.ELU, nn.GELU, nn.SiLU, nn.Tanh, nn.Sigmoid, nn.Identity)
OF_IMAGES = (nn.Conv2d, nn.GroupNorm, nn.MaxPool2d, nn.AvgPool2d, nn.AdaptiveAvgPool2d)


def layers_of(model: nn.Module) -> list[nn.Module] | None:
    """Return the layers of a model that can be stacked: any for images, one `Flatten`, and then linear ones."""
    layers = [*_leaves(model)]
    kinds = [type(layer) for layer in layers if type(layer) not in ENTRY_BY_ENTRY]
    flat = kinds.index(nn.Flatten) if nn.Flatten in kinds else len(kinds)
    is_known = {*kinds[:flat]} <= {*OF_IMAGES} and {*kinds[flat + 1 :]} == {nn.Linear}
    own = [parameter for layer in layers for parameter in layer.parameters()]
    is_each_used_once = [*map(id, own)] == [*map(id, model.parameters())] and all(each.requires_grad for each in own)
    return layers if is_known and is_each_used_once and all(map(_is_plain, model.modules())) else None


def _leaves(model: nn.Module) -> Iterator[nn.Module]:
    if type(model) is nn.Sequential:
        for layer in model:
            yield from _leaves(layer)
    else:
        yield model


def _is_plain(layer: nn.Module) -> bool:
    has_hooks = any(value for name, value in vars(layer).items() if name.endswith("_hooks") or name == "forward")
    flattens_all = not isinstance(layer, nn.Flatten) or (layer.start_dim, layer.end_dim) == (1, -1)
    return flattens_all and not has_hooks and getattr(layer, "padding_mode", "zeros") == "zeros"


class _Linear(torch.autograd.Function):
    """Writes the gradients of its weight (k, out, in) and bias (k, out) straight into their places."""

    @staticmethod
    def forward(context: Any, inputs: Tensor, _: Tensor, own: list[Tensor], places: list[Tensor]) -> Tensor:
        context.kept = inputs, own[0], places
        return torch.baddbmm(own[1][:, None], inputs, own[0].mT) if own[1:] else inputs.bmm(own[0].mT)

    @staticmethod
    def backward(context: Any, delta: Tensor) -> tuple[Tensor | None, None, None, None]:
        inputs, weight, places = context.kept
        places[0].baddbmm_(delta.mT, inputs, beta=0)
        for place in places[1:]:
            torch.sum(delta, 1, out=place)
        return delta.bmm(weight) if context.needs_input_grad[0] else None, None, None, None


class StackedLayers:
    """The passes of the `layers_of` a model."""

    def __init__(self, layers: list[nn.Module], label_smoothing: float) -> None:
        self.layers = [(layer, [parameter.shape for parameter in layer.parameters()]) for layer in layers]
        self.sizes = [shape.numel() for _, shapes in self.layers for shape in shapes]
        self.label_smoothing = label_smoothing

    def gradients(self, xs: Tensor, images: Tensor, labels: Tensor, out: Tensor) -> Tensor:
        """Write the gradients at `xs` (k, d) into `out`, and return the losses (k,). The images are (k, B, C, H, W)."""
        k, batch = labels.shape
        parameters, gradients = (iter(each.split_with_sizes(self.sizes, 1)) for each in (xs, out))
        anchor = xs.new_empty(0).requires_grad_()  # so that the first linear layer has a backward pass
        h = images
        leaves: list[tuple[Tensor, Tensor]] = []
        for layer, shapes in self.layers:
            own = [next(parameters).view(k, *shape) for shape in shapes]
            places = [next(gradients).view(k, *shape) for shape in shapes]
            if isinstance(layer, nn.Linear):
                h = _Linear.apply(h, anchor, own, places)
            elif isinstance(layer, nn.Flatten):
                h = h.flatten(2) if h.dim() == 5 else h.reshape(batch, k, -1).transpose(0, 1)
            elif isinstance(layer, OF_IMAGES):
                if h.dim() == 5:
                    h = h.transpose(0, 1).flatten(1, 2).contiguous(memory_format=torch.channels_last)
                own = [each.flatten(0, 1).detach().requires_grad_() for each in own]
                leaves += zip(own, places, strict=True)
                h = _on_images(layer, h, k, *own)
            else:
                h = layer.forward(h)
        losses = F.cross_entropy(h.mT, labels, reduction="none", label_smoothing=self.label_smoothing)
        losses.backward(torch.full_like(losses, 1 / batch))
        for leaf, place in leaves:
            assert leaf.grad is not None
            place.copy_(leaf.grad.unflatten(0, (k, -1)))
        return losses.detach().mean(1)


def _on_images(layer: nn.Module, h: Tensor, k: int, weight: Any = None, bias: Tensor | None = None) -> Tensor:
    if isinstance(layer, nn.Conv2d):
        weight = weight.contiguous(memory_format=torch.channels_last)
        return F.conv2d(h, weight, bias, layer.stride, layer.padding, layer.dilation, k * layer.groups)
    if isinstance(layer, nn.GroupNorm):
        return F.group_norm(h, k * layer.num_groups, weight, bias, layer.eps)
    result: Tensor = layer.forward(h)
    return result
