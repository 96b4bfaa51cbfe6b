"""The gradients and the local steps of all workers, in chunks of rows that fit into the processor's cache."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from distsgd.runner.data.dataset import Batch, Batches, side_by_side
from distsgd.runner.optimizer import LocalOptimizer, clipping_factor
from distsgd.runner.runtimes.gradients import Replicas
from distsgd.runner.schedules import Span
from distsgd.runner.schema import Config

CHUNK_BYTES = 2**22  # of parameters on a CPU
MOST_INPUTS = 2**18  # the values in the batches of a chunk on a CPU. They decide the size of the activations
ON_GPU = 256  # times as much
ENTRY_BY_ENTRY = ("torch.optim.SGD", "torch.optim.Adam", "torch.optim.AdamW", "torch.optim.Adagrad")
"""These optimizers may take the rows of a chunk for one long vector."""


@dataclass
class Deferred:
    """A gradient at x that is computed in the step that uses it, while each chunk is in the cache."""

    x: Tensor
    draw: int


@dataclass
class Chunk:
    rows: slice
    batches: Callable[[int], Batch]  # of all its processes
    optimizer: LocalOptimizer


class Steps:
    """The optimizer of a stacked worker, which also computes its gradients. Iterates and gradients are (n, d)."""

    def __init__(self, config: Config, replicas: Replicas, batches: Sequence[Batches], span: Span, values: int) -> None:
        """`values` is the size of one sample. The chunks do not depend on the threads, so the bits do not either."""
        self.replicas, x0, lanes = replicas, replicas.problem.x0, config.gpus_per_worker
        fitting = min(CHUNK_BYTES // x0.nbytes, MOST_INPUTS // (values * config.batch_size * lanes))
        count = -(-config.workers // (max(1, fitting) * (1 if x0.is_cpu else ON_GPU)))
        settings = dict(config.optimizer)
        self.clip_norm = settings.pop("clip_norm", None)
        self.chunks = []
        for number in range(count):
            first, end = (each * config.workers // count for each in (number, number + 1))
            optimizer = LocalOptimizer(settings, config.schedule, x0.new_empty((end - first) * len(x0)), span)
            optimizer.overwrites_x = True
            self.chunks.append(Chunk(slice(first, end), side_by_side(batches[first * lanes : end * lanes]), optimizer))
        self.overwrites_x = False  # set for a method that never reads the old x
        self.losses = x0.new_zeros(config.workers)  # of the last gradients

    @property
    def lr(self) -> float:
        return self.chunks[0].optimizer.lr

    @property
    def has_stepped(self) -> bool:
        return self.chunks[0].optimizer.has_stepped

    def go_to(self, step: int) -> None:
        for chunk in self.chunks:
            chunk.optimizer.go_to(step)

    def forget(self) -> None:
        for chunk in self.chunks:
            chunk.optimizer.forget()

    def gradients(self, x: Tensor, draw: int) -> Tensor:
        g = torch.empty_like(_ready(x))
        self.replicas.map(lambda chunk: self._gradients(chunk, x, draw, g[chunk.rows]), self.chunks)
        return g

    def prepared(self, x: Tensor, g: Tensor, plain: bool = False) -> Tensor:
        return self.chunks[0].optimizer.prepared(x, self._clipped(g), plain)

    def descend(self, x: Tensor, g: Tensor | Deferred, prepared: bool = False) -> Tensor:
        new = _ready(x) if self.overwrites_x else torch.empty_like(_ready(x))
        _ready(g.x if isinstance(g, Deferred) else g)

        def step(chunk: Chunk) -> None:
            rows = new[chunk.rows] if new is x else new[chunk.rows].copy_(x[chunk.rows])
            own = (
                self._gradients(chunk, g.x, g.draw, torch.empty_like(rows))
                if isinstance(g, Deferred)
                else g[chunk.rows]
            )
            chunk.optimizer.descend(rows.view(-1), (own if prepared else self._clipped(own)).view(-1), prepared)

        self.replicas.map(step, self.chunks)
        return new

    def _gradients(self, chunk: Chunk, x: Tensor, draw: int, out: Tensor) -> Tensor:
        """The processes of a worker average their gradients, which is the gradient of their batches together."""
        inputs, labels = chunk.batches(draw)
        if len(inputs) > len(out):
            inputs, labels = (each.reshape(len(out), -1, *each.shape[2:]) for each in (inputs, labels))
        self.losses[chunk.rows] = self.replicas.mine().gradients(x[chunk.rows], inputs, labels, out)
        return out

    def _clipped(self, g: Tensor) -> Tensor:
        return g if self.clip_norm is None else g * clipping_factor(g, self.clip_norm)


def _ready(x: Tensor) -> Tensor:
    """End a copy-on-write, because several threads would otherwise each make their own copy."""
    x.data_ptr()
    return x
