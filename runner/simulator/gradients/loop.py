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

    Only this backend can add a method's terms to the loss.
    """

    name = "loop"
    fuses_steps = False

    def __init__(self) -> None:
        self._pluses: dict[tuple[object, int], Any] = {}  # by run and rank, because a call may take a part of the team

    @classmethod
    def adding(cls, team: Team, pluses: Sequence[Any]) -> Loop:
        """Return a loop for this team, with the `plus` of each of its rows, or None."""
        loop = cls()
        loop._pluses = {(each.replicas, each.rank): pluses[at // team.lanes] for at, each in enumerate(team.processes)}
        return loop

    def separately(self, xs: Sequence[Tensor], team: Team, draws: Draws) -> Iterable[tuple[Tensor, Tensor]]:
        found = []
        for x, each, (_, key) in zip(xs, team.processes, team.keys(draws), strict=True):
            plus = self._pluses.get((each.replicas, each.rank))
            with each.replicas.holding({}).adding(plus) if plus else nullcontext():
                found.append(each.replicas.gradient(each.rank, x, each.batches(key[-1]), key))
        return found

    def _of_processes(self, xs: Tensor, team: Team, draws: Draws, out: Tensor, scale: Tensor | None) -> Tensor:
        losses, gradients = zip(*self.separately(xs.unbind(), team, draws), strict=True)
        for row, g in enumerate(gradients):
            store(g[None], out[row : row + 1], None if scale is None else scale[row : row + 1])
        return torch.stack(losses)
