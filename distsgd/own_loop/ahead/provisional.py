"""A step of the user's optimizers that they forget. It goes in pieces, because it needs copies of their state."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from torch import Tensor
from torch.optim import Optimizer

from distsgd.core.optimizer_state import forgetting, using_rates
from distsgd.core.torch_shortcuts import bare_step, is_torchs
from distsgd.own_loop.ahead.clipping import Clip
from distsgd.own_loop.script.flat_model import local
from distsgd.own_loop.script.inner import Inner
from distsgd.own_loop.script.probe import is_bitsandbytes

PIECES = 32
LEAST_PIECE = 1 << 18  # values


class Provisional(NamedTuple):
    """What such a step needs. The script may change all that before the step is taken."""

    gradients: list[Tensor | None]  # of the flat model's parameters
    rates: list[float]
    clip: Clip

    def take(self, inner: Inner) -> None:
        parameters = inner.flat.parameters
        own = dict(zip(parameters, self.gradients, strict=True))
        inner.update_masters()
        with only_gradients(inner, own), using_rates(inner.groups, self.rates):
            self.clip.apply(parameters)
            inner.flat.swap_gradients([None] * len(parameters))
            for optimizer in inner.optimizers:
                for piece in _pieces(optimizer, own):
                    _step_of(optimizer, {each: own[each] for each in piece})


@contextmanager
def only_gradients(inner: Inner, gradients: dict[Tensor, Tensor | None]) -> Iterator[None]:
    """Give some parameters these gradients for the length of a block, and the optimizers' other parameters none."""
    before = {each: each.grad for group in inner.groups for each in group["params"]}
    for parameter in before:
        parameter.grad = gradients.get(parameter)
    try:
        yield
    finally:
        for parameter, gradient in before.items():
            parameter.grad = gradient


def _step_of(optimizer: Optimizer, gradients: dict[Tensor, Tensor | None]) -> None:
    for parameter, gradient in gradients.items():
        parameter.grad = gradient
    with forgetting(optimizer, gradients):
        bare_step(type(optimizer))(optimizer)
    for parameter in gradients:
        parameter.grad = None


def _pieces(optimizer: Optimizer, gradients: dict[Tensor, Tensor | None]) -> Iterator[Sequence[Tensor]]:
    """An unknown optimizer may compute statistics over all its parameters, so it gets them at once."""
    parameters = [each for group in optimizer.param_groups for each in group["params"]]
    if not (is_torchs(optimizer) or is_bitsandbytes(optimizer)):
        yield [each for each in parameters if each in gradients]
        return
    most = max(LEAST_PIECE, sum(local(each).numel() for each in gradients) // PIECES)
    piece: list[Tensor] = []
    size = 0
    for parameter in (each for each in parameters if gradients.get(each) is not None):
        if piece and size + local(parameter).numel() > most:
            yield piece
            piece = []
            size = 0
        piece.append(parameter)
        size += local(parameter).numel()
    if piece:
        yield piece
