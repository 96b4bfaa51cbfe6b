"""The interface through which both engines get gradients and scores."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import ClassVar

import torch
from torch import Tensor

from distsgd.core.member import Buffers
from distsgd.runner.data.dataset import Batch
from distsgd.runner.simulator.gradients.replicas import Replicas
from distsgd.runner.simulator.gradients.team import Draws, Team

Vectors = Tensor | Sequence[Tensor]  # k models: a matrix (k, d), or its rows
Samples = Callable[[], Iterable[Batch]]  # gives the same batches at each call


class Backend(ABC):
    """A way to compute for many workers. The runs of a stack share one, and so may threads."""

    name: ClassVar[str]
    rows = 1  # the processes that suit one call
    fuses_steps = True  # a gradient with a `scale` may round differently than a step along the stored gradient

    @property
    def is_rowwise_exact(self) -> bool:
        """Whether a process gets the same bits in any team."""
        return True

    def fits(self, replicas: Replicas) -> bool:
        """Return whether it can also compute for a model that was built with another seed."""
        return True

    def gradients(self, xs: Tensor, team: Team, draws: Draws, out: Tensor, scale: Tensor | None = None) -> Tensor:
        """Write the gradients at `xs` (k, d) into `out`, update the team's buffers, and return the losses (k,).

        A row's gradient is the mean over its processes. With `scale` (k,), add that multiple of it to `out`, which may
        be `xs` itself.
        """
        if team.lanes == 1:
            return self._by_size(xs, team, draws, out, scale)
        xs = xs[:, None].expand(-1, team.lanes, -1).flatten(0, 1)
        losses = self._of_processes(xs, team, draws, g := xs.new_empty(xs.shape), None)
        store(g.view(len(out), team.lanes, -1).mean(1), out, scale)
        return losses.view(len(out), -1).mean(1)

    def _by_size(self, xs: Tensor, team: Team, draws: Draws, out: Tensor, scale: Tensor | None) -> Tensor:
        if len(parts := team.by_size(draws)) == 1:
            return self._of_processes(xs, team, draws, out, scale)
        return torch.cat(
            [
                self._of_processes(xs[rows], part, own, out[rows], None if scale is None else scale[rows])
                for rows, part, own in parts
            ]
        )

    @abstractmethod
    def _of_processes(self, xs: Tensor, team: Team, draws: Draws, out: Tensor, scale: Tensor | None) -> Tensor:
        """Do what `gradients` does, with a row for each process, and batches of one size."""

    def separately(self, xs: Sequence[Tensor], team: Team, draws: Draws) -> Iterable[tuple[Tensor, Tensor]]:
        """Return each process's loss and gradient, for iterates that are separate vectors."""
        matrix = torch.stack([*xs])
        losses = self._by_size(matrix, team, draws, out := torch.empty_like(matrix), None)
        return zip(losses.unbind(), out.unbind(), strict=True)

    def scores(self, replicas: Replicas, xs: Vectors, buffers: Sequence[Buffers], samples: Samples) -> Tensor:
        """Score models with their buffers on the same samples. Return the fields of `Score` as float64 (k, 4)."""

        def score(row: int) -> Tensor:
            return replicas.holding(buffers[row]).totals(xs[row], samples())

        return torch.stack(replicas.map(score, range(len(xs))))


def store(g: Tensor, out: Tensor, scale: Tensor | None) -> None:
    """Copy gradients (k, ...) into `out`, or with `scale` (k,) add that multiple of each."""
    if scale is None:
        out.copy_(g)
    else:
        out.addcmul_(g, scale.view(-1, *[1] * (g.dim() - 1)))
