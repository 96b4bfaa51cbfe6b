"""The backend that takes any model."""

from collections.abc import Iterable, Sequence

import torch
from torch import Tensor

from distsgd.runner.simulator.gradients.backend import Backend, store
from distsgd.runner.simulator.gradients.team import Draws, Team


class Loop(Backend):
    """Computes one gradient after the other, bit for bit as a real process does."""

    name = "loop"
    fuses_steps = False

    def separately(self, xs: Sequence[Tensor], team: Team, draws: Draws) -> Iterable[tuple[Tensor, Tensor]]:
        return [
            each.replicas.gradient(each.rank, x, each.batches(key[-1]), key)
            for x, each, (_, key) in zip(xs, team.processes, team.keys(draws), strict=True)
        ]

    def _of_processes(self, xs: Tensor, team: Team, draws: Draws, out: Tensor, scale: Tensor | None) -> Tensor:
        losses, gradients = zip(*self.separately(xs.unbind(), team, draws), strict=True)
        for row, g in enumerate(gradients):
            store(g[None], out[row : row + 1], None if scale is None else scale[row : row + 1])
        return torch.stack(losses)
