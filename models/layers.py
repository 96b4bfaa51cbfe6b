"""Building blocks that the models share: dropout, conv-BN-ReLU, He initialisation and the shape check."""

import math
from collections.abc import Sequence

import torch
from torch import Tensor, nn

from distsgd.errors import ConfigError, require


class Dropout(nn.Module):
    """Zeroes each element with probability ``p`` and scales the rest by 1/(1-p) (Srivastava et al., JMLR 2014).

    ``torch.nn.Dropout`` uses the global generator, so its masks depend on the order of threads. This layer uses
    ``generator``, which must be on the input's device and be set before the forward pass (`set_dropout_generator`).
    In eval mode, or with p = 0, the layer is the identity and needs no generator.
    """

    def __init__(self, p: float = 0.5) -> None:
        super().__init__()
        require(0 <= p < 1, "model.dropout", p, "must be at least 0 and below 1", "0 switches dropout off")
        self.p = p
        self.generator: torch.Generator | None = None

    def forward(self, x: Tensor) -> Tensor:
        """Return a tensor with the shape, dtype and memory format of x."""
        if not self.training or self.p == 0:
            return x
        if self.generator is None:
            raise RuntimeError(
                "Dropout in train mode has no generator: call models.layers.set_dropout_generator(model, generator) "
                "before the forward pass, or model.eval()"
            )
        # Always draw in float32, so that the mask does not depend on the dtype of the run.
        keep = torch.rand(x.shape, generator=self.generator, device=x.device, dtype=torch.float32) >= self.p
        return x * keep.to(x.dtype).div_(1 - self.p)

    def extra_repr(self) -> str:
        return f"p={self.p}"


def dropout_layers(model: nn.Module) -> list[Dropout]:
    """Return the `Dropout` layers of a model. Keep the list if you set their generator at every step."""
    return [module for module in model.modules() if isinstance(module, Dropout)]


def set_dropout_generator(model: nn.Module, generator: torch.Generator | None) -> None:
    """Make all `Dropout` layers of a model draw from ``generator``. None removes the generator."""
    for layer in dropout_layers(model):
        layer.generator = generator


def conv_bn_relu(
    in_channels: int, out_channels: int, kernel_size: int, stride: int = 1, groups: int = 1
) -> list[nn.Module]:
    """Return a convolution, a BatchNorm and a ReLU. The kernel size must be odd; the padding is half of it.

    The convolution has no bias, because BatchNorm would subtract it again.
    """
    return [
        nn.Conv2d(
            in_channels, out_channels, kernel_size, padding=kernel_size // 2, stride=stride, groups=groups, bias=False
        ),
        nn.BatchNorm2d(out_channels),
        nn.ReLU(inplace=True),
    ]


def he_init_(model: nn.Module) -> None:
    """Draw every convolution's weight from N(0, 2/fan_out) (He et al., ICCV 2015); the rest keeps torch's default."""
    for module in model.modules():
        if isinstance(module, nn.Conv2d):
            # nn.init.kaiming_normal_ would count a depthwise convolution's other channels as well.
            fan_out = math.prod(module.kernel_size) * module.out_channels // module.groups
            nn.init.normal_(module.weight, std=math.sqrt(2 / fan_out))


def check_shape(
    model: str,
    shape: Sequence[int],
    *,
    channels: int | None = None,
    at_least: int = 1,
    exactly: int | None = None,
    instead: str = "model=mlp takes any shape",
) -> tuple[int, int, int]:
    """Return ``shape`` as (C, H, W), or raise a ConfigError if ``model`` cannot take such images.

    ``at_least`` and ``exactly`` limit the height and the width. ``instead`` is the advice in the error.
    """
    if len(shape) == 1:
        raise ConfigError("model", model, f"takes images, but the samples are {shape[0]} text tokens", "use model=gpt")
    if len(shape) != 3 or min(shape) < 1:
        raise ConfigError("model", model, f"takes images of shape (channels, height, width), not {tuple(shape)}")
    c, h, w = (int(size) for size in shape)
    sizes_fit = h == w == exactly if exactly else min(h, w) >= at_least
    if not sizes_fit or channels not in (None, c):
        pixels = f"{exactly}x{exactly}" if exactly else f"at least {at_least}x{at_least}"
        kind = {None: "", 1: "grey ", 3: "RGB "}.get(channels, f"{channels}-channel ")
        actual = f"the dataset's images are {c}x{h}x{w} (channels x height x width)"
        raise ConfigError("model", model, f"takes {kind}images of {pixels} pixels, but {actual}", instead)
    return c, h, w
