"""Measures one pass, so that machines which have computed the same samples can compare their results."""

import math
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.own_loop.script.flat_model import is_sharded, local
from distsgd.split_batch.cutting.loss_graph import is_narrow

PROJECTIONS = 64
MOST_VALUES = 1024  # of each tensor's gradient
SAMPLED_WEIGHTS = 16  # of the first and of the last tensor
NO_WEIGHTS = (0.0,) * 2 * SAMPLED_WEIGHTS


class Probe(NamedTuple):
    """What one machine has computed. Its loss is NaN if it has no result."""

    loss: float = math.nan
    is_coarse: float = 0.0  # a GPU or a narrow type has rounded it
    is_noisy: float = 0.0  # the same random numbers would not repeat it
    setup: float = 0.0  # a checksum of what decides how the random numbers are used
    gradient: Sequence[float] = (0.0,) * PROJECTIONS  # random projections of it

    @property
    def row(self) -> list[float]:
        return [self.loss, self.is_coarse, self.is_noisy, self.setup, *self.gradient]

    @classmethod
    def of(cls, row: Sequence[float]) -> "Probe":
        return cls(row[0], row[1], row[2], row[3], row[4:])


@contextmanager
def sampling(loss: Tensor, parameters: Sequence[Tensor], discards: bool) -> Iterator[list[Tensor]]:
    """Enclose a backward pass. The list then holds some values of each gradient of this loss, without any factor on it.

    If it `discards` the gradient, the parameters get zeros. Those that FSDP2 has sharded show nothing.
    """
    trained = [each for each in parameters if each.requires_grad and not is_sharded(each)]
    sums = [torch.zeros_like(_some(each)) for each in trained]
    factors: list[Tensor] = []

    def add(total: Tensor, gradient: Tensor | None) -> Tensor | None:
        if gradient is None:
            return None
        total += _some(gradient)
        return gradient * 0 if discards and gradient.is_sparse else torch.zeros_like(gradient) if discards else None

    found: list[Tensor] = []
    with ExitStack() as stack:
        stack.callback(loss.register_hook(factors.append).remove)
        for each, total in zip(trained, sums, strict=True):
            stack.callback(each.register_hook(partial(add, total)).remove)
        yield found
    found += [each.cpu() / float(sum(factors) or 1) for each in sums]


def _some(tensor: Tensor) -> Tensor:
    return tensor.detach().to_dense().flatten()[:: (tensor.numel() // MOST_VALUES + 1) | 1].real.float()


def projections_of(gradients: Sequence[Tensor]) -> list[float]:
    with torch.autocast("cpu", enabled=False):
        parts = [(each @ _signs()[: len(each)]).roll(number) for number, each in enumerate(gradients)]
    return sum(parts, torch.zeros(PROJECTIONS, device="cpu")).tolist()


@cache
def _signs() -> Tensor:
    bits = torch.randint(2, (MOST_VALUES, PROJECTIONS), generator=torch.Generator("cpu").manual_seed(0), device="cpu")
    return (2 * bits - 1).float()


def is_coarse(loss: Tensor, parameters: Sequence[Tensor]) -> bool:
    """Return whether a GPU or a narrow type has rounded it."""
    return any(each.itemsize < 4 or each.device.type != "cpu" for each in parameters) or is_narrow(loss)


def some_weights(parameters: Sequence[Tensor]) -> list[float]:
    """Return equally many on all machines."""
    found: list[float] = []
    for each in (parameters[0], parameters[-1]):
        tensor = local(each).detach()
        values = tensor.flatten()[:: tensor.numel() // SAMPLED_WEIGHTS + 1].real.tolist()
        found += values + [0.0] * (SAMPLED_WEIGHTS - len(values))
    return found
