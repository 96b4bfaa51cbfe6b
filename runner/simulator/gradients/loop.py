"""The backend that takes any model."""

from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from typing import Any

import torch
from torch import Tensor

from distsgd.runner.simulator.gradients.backend import Backend, store
from distsgd.runner.simulator.gradients.team import Draws, Team


class Loop(Backend):
    """Computes one gradient after the other, bit for bit as a real process does.

    Only this backend can add a method's terms to the loss. `pluses` has the `plus` of each process, or None.
    """

    name = "loop"
    fuses_steps = False

    def __init__(self, pluses: Sequence[Any] = ()) -> None:
        self.pluses = pluses

    def separately(self, xs: Sequence[Tensor], team: Team, draws: Draws) -> Iterable[tuple[Tensor, Tensor]]:
        found, pluses = [], self.pluses or [None] * len(xs)
        for x, each, (_, key), plus in zip(xs, team.processes, team.keys(draws), pluses, strict=True):
            with each.replicas.holding({}).adding(plus) if plus else nullcontext():
                found.append(each.replicas.gradient(each.rank, x, each.batches(key[-1]), key))
        return found

    def _of_processes(self, xs: Tensor, team: Team, draws: Draws, out: Tensor, scale: Tensor | None) -> Tensor:
        losses, gradients = zip(*self.separately(xs.unbind(), team, draws), strict=True)
        for row, g in enumerate(gradients):
            store(g[None], out[row : row + 1], None if scale is None else scale[row : row + 1])
        return torch.stack(losses)
