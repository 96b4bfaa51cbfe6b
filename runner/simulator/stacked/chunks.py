"""A chunk is the rows that get their gradients in one pass, and then their steps while they are still in the cache."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any, NamedTuple

import torch
from torch import Tensor

from distsgd.runner.data.dataset import side_by_side
from distsgd.runner.problems.optimizer import LocalOptimizer
from distsgd.runner.problems.quadratics import StackedSquares
from distsgd.runner.runtimes.metrics import norm_of
from distsgd.runner.simulator.gradients.layers.model import StackedModel
from distsgd.runner.simulator.stacked.run_state import RunState

Model = StackedModel | StackedSquares
Key = tuple[int, tuple[int, int, int]]  # of dropout masks: the seed, and the worker, its process and the draw
Measured = Callable[[int], bool]  # whether an evaluation shows the gradient of a step


class Piece(NamedTuple):
    """Some workers of one run."""

    run_state: RunState
    workers: slice
    optimizers: list[LocalOptimizer]  # one for all, or one for each


@dataclass
class _Keys(Sequence[Key]):
    """Most models have no dropout, so the keys are made on demand."""

    processes: list[tuple[int, int, int]]
    draw: int

    def __len__(self) -> int:
        return len(self.processes)

    def __getitem__(self, row: Any) -> Any:
        seed, worker, lane = self.processes[row]
        return seed, (worker, lane, self.draw)


class Chunk:
    """Without a `model`, it takes one gradient after the other."""

    norms: Tensor | None = None  # of its gradients in the last step that `is_measured`

    def __init__(self, first_row: int, pieces: list[Piece], model: Model | None, is_measured: Measured) -> None:
        self.is_measured = is_measured
        self.pieces, self.model = pieces, model
        self.run_state, workers, _ = pieces[0]
        self.lanes = lanes = self.run_state.config.gpus_per_worker
        self.processes = [
            (run_state.config.seed, *process)
            for run_state, own, _ in pieces
            for process in product(range(own.start, own.stop), range(lanes))
        ]
        self.rows = slice(first_row, first_row + len(self.processes) // lanes)
        if model is not None:
            self.batches = side_by_side([each.batches[own.start * lanes : own.stop * lanes] for each, own, _ in pieces])
            self.buffers = self.run_state.joined_buffers(slice(workers.start * lanes, workers.stop * lanes))
        self._scale: tuple[list[float], Tensor] | None = None

    def gradients(self, x: Tensor, draw: int, out: Tensor, scale: Tensor | None = None) -> Tensor:
        """Return the losses. Write the gradients to `out`, or with `scale` add a multiple of each."""
        keys, is_measured = _Keys(self.processes, draw), self.is_measured(draw + 1)
        if known := self.run_state.known_loss:
            if scale is None:
                out.zero_()
            return x.new_tensor([known(worker, draw) for _, worker, _ in self.processes[:: self.lanes]])
        if self.model is None:
            losses, g = self._one_by_one(x, keys)
        elif self.lanes == 1 or self.model.is_per_sample:  # then a worker's processes can join their batches
            batch = self.batches(draw)
            inputs, labels = (each.reshape(len(x), -1, *each.shape[2:]) for each in batch) if self.lanes > 1 else batch
            if is_measured and scale is not None:  # a step from a stored gradient would round differently
                buffers = {name: each.clone() for name, each in self.buffers.items()}
                self.model.gradients(x, inputs, labels, g := torch.empty_like(x), buffers=buffers, keys=keys)
                self.norms = norm_of(g)
            losses = self.model.gradients(x, inputs, labels, out, buffers=self.buffers, keys=keys, scale=scale)
            if is_measured and scale is None:
                self.norms = norm_of(out)
            return losses
        else:
            xs = x.repeat_interleave(self.lanes, 0)
            g = torch.empty_like(xs)
            losses = self.model.gradients(xs, *self.batches(draw), g, buffers=self.buffers, keys=keys)
        if self.lanes > 1:
            losses, g = (each.unflatten(0, (len(x), -1)).mean(1) for each in (losses, g))
        if is_measured:
            self.norms = norm_of(g)
        if scale is None:
            out.copy_(g)
        else:
            out.addcmul_(g, scale[:, None])
        return losses

    def _one_by_one(self, x: Tensor, keys: _Keys) -> tuple[Tensor, Tensor]:
        replicas, results = self.run_state.replicas, []
        for row in range(len(keys)):
            _, (worker, lane, draw) = keys[row]
            rank = worker * self.lanes + lane
            batch = self.run_state.batches[rank](draw)
            results.append(replicas.gradient(rank, x[row // self.lanes], batch, (worker, lane, draw)))
        losses, gradients = zip(*results, strict=True)
        return torch.stack(losses), torch.stack(gradients) if gradients[1:] else gradients[0][None]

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
            # A GPU would wait for the copy of a list.
            column = like.new_tensor(rates) if rates[1:] else like.new_full((1,), rates[0])
            self._scale = rates, column.repeat_interleave(len(like) // len(rates))
        return self._scale[1]


def chunks_of(run_states: Sequence[RunState], model: Model | None, is_measured: Measured) -> list[Chunk]:
    """Cut a stack into chunks. Small runs share one, if that changes no bit."""
    first = run_states[0]
    pieces = [Piece(each, *own) for each in run_states for own in zip(each.pieces, each.by_piece, strict=True)]
    may_share = model is not None and model.is_rowwise_exact and len(first.pieces) == 1 and not first.replicas.buffers
    together = max(1, model.rows // first.config.ranks) if model and may_share else 1
    chunks: list[Chunk] = []
    for at in range(0, len(pieces), together):
        chunks.append(Chunk(chunks[-1].rows.stop if chunks else 0, pieces[at : at + together], model, is_measured))
    return chunks
