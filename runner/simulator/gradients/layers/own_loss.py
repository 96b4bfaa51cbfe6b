"""A user's loss for k models at once. A loss that `vmap` cannot take leaves the models to pass one by one."""

import math
from collections.abc import Sequence

import torch
from torch import Tensor

from distsgd.runner.problems.own_loss import OwnLoss
from distsgd.runner.simulator.gradients.layers.scoring import scores_of


class StackedLoss:
    def __init__(self, loss: OwnLoss, shapes: Sequence[torch.Size]) -> None:
        self._loss, self._shapes = loss, shapes if loss.takes_parameters else ()

    def _losses(self, outputs: Tensor, targets: Tensor, xs: Tensor) -> Tensor:
        pieces = xs.split([each.numel() for each in self._shapes], 1) if self._shapes else ()
        parameters = [piece.reshape(len(xs), *shape) for piece, shape in zip(pieces, self._shapes, strict=True)]
        losses: Tensor = torch.vmap(self._loss)(outputs.contiguous(), targets, parameters)
        return losses

    @torch.enable_grad()
    def gradients(
        self, outputs: Tensor, targets: Tensor, xs: Tensor, scale: Tensor | None
    ) -> tuple[Tensor, Tensor, Tensor | None]:
        """Return the losses (k,) and their scaled gradients: at the outputs, and at `xs` if there is a regularizer."""
        outputs, xs = outputs.detach().requires_grad_(), xs.detach().requires_grad_()
        losses = self._losses(outputs, targets, xs)
        weights = torch.ones_like(losses) if scale is None else scale.view(-1)
        delta, direct = torch.autograd.grad(losses, (outputs, xs), weights, allow_unused=True)
        return losses.detach(), delta.contiguous(), direct

    def scores(self, outputs: Tensor, targets: Tensor, xs: Tensor) -> Tensor:
        """Return the fields of `Score` as float64 (k, 4), for outputs (k, B, K) and the targets of one batch."""
        if targets.is_floating_point():
            scores = xs.new_tensor([0, 0, len(targets), math.nan], dtype=torch.float64).repeat(len(xs), 1)
        else:
            scores = scores_of(outputs, targets)
        scores[:, 1] = self._losses(outputs, targets.expand(len(xs), *targets.shape), xs) * scores[:, 2]
        return scores
