"""A chunk is the rows that get their gradients in one pass, and then their steps while they are still in the cache."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from typing import Any, NamedTuple

import torch
from torch import Tensor

from distsgd.runner.machine.devices import on_device
from distsgd.runner.problems.optimizer import LocalOptimizer
from distsgd.runner.runtimes.metrics import norm_of
from distsgd.runner.simulator.gradients.backend import Backend, store
from distsgd.runner.simulator.gradients.loop import Loop
from distsgd.runner.simulator.gradients.team import Process, Team
from distsgd.runner.simulator.stacked.rows import NotStackableError
from distsgd.runner.simulator.stacked.run_state import RunState

Measured = Callable[[int], bool]  # whether an evaluation shows the gradient of a step


class Piece(NamedTuple):
    """Some workers of one run."""

    run_state: RunState
    workers: slice
    optimizers: list[LocalOptimizer]  # one for all, or one for each


class Chunk:
    """The rows of a stack that the backend takes in one call. Without a backend, a cached result has their losses."""

    norms: Tensor | None = None  # of its gradients in the last step that `is_measured`

    def __init__(self, first_row: int, pieces: list[Piece], backend: Backend | None, is_measured: Measured) -> None:
        self.pieces, self.backend, self.is_measured = pieces, backend, is_measured
        lanes = pieces[0].run_state.config.gpus_per_worker
        processes = [
            Process(run.replicas, rank, run.batches[rank], divmod(rank, lanes))
            for run, workers, _ in pieces
            for rank in range(workers.start * lanes, workers.stop * lanes)
        ]
        self.team = Team(processes, lanes)
        self.rows = slice(first_row, first_row + len(processes) // lanes)
        self._scale: tuple[list[float], Tensor] | None = None

    def gradients(
        self, x: Tensor, draw: int, out: Tensor, scale: Tensor | None = None, plus: Sequence[Any] = ()
    ) -> Tensor:
        """Return the losses. Write the gradients to `out`, or with `scale` add a multiple of each."""
        backend, team = self.backend, self.team
        if backend is None:
            known: Any = self.pieces[0].run_state.known_loss
            if scale is None:
                out.zero_()
            return x.new_tensor([known(each.owner[0], draw) for each in team.processes[:: team.lanes]])
        if plus:
            term, *others = plus
            rows = [
                (_of_one_worker(term), *(each[row] for each in others))
                for row in range(self.rows.start, self.rows.stop)
            ]
            backend = Loop.adding(team, rows)
        if not self.is_measured(draw + 1):
            return backend.gradients(x, team, draw, out, scale)
        is_repeated = scale is not None and backend.fuses_steps  # so that evaluating changes no bit of the step
        with team.keeping_buffers() if is_repeated else nullcontext():
            losses = backend.gradients(x, team, draw, g := out if scale is None else torch.empty_like(x))
        self.norms = norm_of(g)
        if is_repeated:
            return backend.gradients(x, team, draw, out, scale)
        if scale is not None:
            store(g, out, scale)
        return losses

    def parts(self, *matrices: Tensor) -> Iterator[tuple[Any, ...]]:
        """Yield each optimizer with its part of the chunk's matrices, as flat vectors."""
        optimizers = [each for piece in self.pieces for each in piece.optimizers]
        return zip(optimizers, *(each.view(len(optimizers), -1) for each in matrices), strict=True)

    def minus_rates(self, like: Tensor) -> Tensor:
        """Return minus the learning rate of each row, and advance the schedules."""
        optimizers = [piece.optimizers[0] for piece in self.pieces]
        rates = [-each.lr for each in optimizers]
        for each in optimizers:
            each.count_step()
        if self._scale is None or self._scale[0] != rates:
            column = on_device(torch.tensor(rates, dtype=like.dtype), like.device)
            self._scale = rates, column.repeat_interleave(len(like) // len(rates))
        return self._scale[1]


def _of_one_worker(term: Callable[..., Any]) -> Callable[..., Any]:
    """A term that has captured one of the method's vectors would read those of all workers."""

    def call(*arguments: Any) -> Any:
        try:
            return term(*arguments)
        except RuntimeError as error:
            if "vmap" not in str(error):
                raise
            raise NotStackableError("the method's term of the loss reads a vector of its own") from error

    return call


def chunks_of(run_states: Sequence[RunState], backend: Backend | None, is_measured: Measured) -> list[Chunk]:
    """Cut a stack into chunks. Small runs share one, if that changes no bit."""
    first = run_states[0]
    pieces = [Piece(each, *own) for each in run_states for own in zip(each.pieces, each.by_piece, strict=True)]
    may_share = backend is not None and len(first.pieces) == 1 and backend.is_rowwise_exact
    together = max(1, backend.rows // first.config.ranks) if backend and may_share else 1
    chunks: list[Chunk] = []
    for at in range(0, len(pieces), together):
        chunks.append(Chunk(chunks[-1].rows.stop if chunks else 0, pieces[at : at + together], backend, is_measured))
    return chunks
