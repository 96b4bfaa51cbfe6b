"""The captured passes of one run's model: a training pass for each process, and one pass that scores."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor

from distsgd.core.member import Buffers
from distsgd.core.seeds import stream_seed
from distsgd.core.torch_shortcuts import add_to_all, copy_all
from distsgd.runner.data.dataset import Batch
from distsgd.runner.problems.problem import Problem, copied
from distsgd.runner.simulator.gradients.graphs.probe import CannotCaptureError, Findings, probe
from distsgd.runner.simulator.gradients.graphs.streams import Stream
from distsgd.runner.simulator.gradients.graphs.weights import Weights, batch_memory
from distsgd.runner.simulator.gradients.layers.passes import Key
from distsgd.runner.simulator.gradients.replicas import Replicas


def probe_training(replicas: Replicas, batch: Batch) -> Findings:
    """Try a training pass, or raise `CannotCaptureError`. This works on a CPU too."""
    problem = replicas.holding(_spare_buffers(replicas))
    found = probe(problem, problem.x0, lambda: problem.by_parameter((batch[0].clone(), batch[1]), ()))
    if problem.accumulate > 1 and (problem.draws or problem.dropouts):
        raise CannotCaptureError("it draws random numbers for each part of problem.accumulate")
    return found


class TrainingPasses:
    """The forward and backward passes of a run's first ranks, each on one of `streams`, for batches `like` this one.

    A rank's graph reads its rows of `weights` and `batches`. It leaves its gradient in place of the weights.
    """

    def __init__(self, replicas: Replicas, like: Batch, streams: Sequence[Stream]) -> None:
        self.found, self.streams = probe_training(replicas, like), streams
        problem = replicas.holding(spare := _spare_buffers(replicas))
        self.weights = Weights(problem, len(streams), self.found.forms)
        self.batches = batch_memory(problem, len(streams), like)
        self.losses = problem.x0.new_empty(len(streams))
        self.buffers = replicas.buffers[: len(streams)]
        self._purposes = {"network": bool(problem.draws)} | ({"dropout": True} if problem.dropouts else {})
        self._generators = [[torch.Generator(problem.device) for _ in self._purposes] for _ in streams]
        self.load(slice(0, 1), problem.x0[None], like)
        with torch.random.fork_rng([problem.device]):
            self._pass(replicas, 0, spare)  # compiles, and lets cuDNN choose its kernels
        self._graphs = [
            stream.capture(partial(self._pass, replicas, rank, self.buffers[rank] if self.buffers else {}), generators)
            for rank, (stream, generators) in enumerate(zip(streams, self._generators, strict=True))
        ]

    def _pass(self, replicas: Replicas, rank: int, buffers: Buffers) -> None:
        counters = self.found.counters
        held: dict[str, Any] = buffers | dict.fromkeys(counters)  # BatchNorm skips a counter that is None
        problem = replicas.holding(held)
        tensors = self.weights.lend(problem, rank)
        for layer in problem.dropouts:
            layer.generator = self._generators[rank][-1]
        loss, gradients = problem.by_parameter((self.batches[0][rank], self.batches[1][rank]), None)
        copy_all([*tensors, self.losses[rank]], [*gradients, loss])
        add_to_all([buffers[name] for name in counters], [*counters.values()])
        replicas.take_back(held)
        replaced = [name for name, each in buffers.items() if name not in counters and held[name] is not each]
        copy_all([buffers[name] for name in replaced], [held[name].clone() for name in replaced])  # one may be another

    def load(self, ranks: slice, xs: Tensor, batches: Batch) -> None:
        self.weights.load(ranks, xs)
        for memory, each in zip(self.batches, batches, strict=True):
            memory[ranks].copy_(each)

    def adopt_buffers(self, replicas: Replicas, ranks: slice) -> None:
        """Move new buffers, such as those of a worker that has returned, to where the graphs have theirs."""
        for rank, own in enumerate(self.buffers[ranks], ranks.start):
            if replicas.buffers[rank] is not own:
                copy_all([*own.values()], [replicas.buffers[rank][name] for name in own])
                replicas.buffers[rank] = own

    def replay(self, rank: int, keys: Sequence[Key], row: int) -> None:
        """Start a rank's pass on its stream, with the random numbers that `Problem` draws for `keys[row]`."""
        for (purpose, is_used), generator in zip(self._purposes.items(), self._generators[rank], strict=True):
            if is_used:
                seed, key = keys[row]
                generator.manual_seed(stream_seed(seed, purpose, *key))
        torch.cuda.set_stream(self.streams[rank].cuda)
        self._graphs[rank].replay()


class ScoringPass:
    """The pass that scores a model on batches `like` this one. It is replayed on the current stream."""

    def __init__(self, replicas: Replicas, like: Batch, stream: Stream) -> None:
        self.buffers = _spare_buffers(replicas)
        problem = replicas.holding(self.buffers)
        self._totals = torch.zeros(4, dtype=torch.float64, device=problem.device)
        found = probe(problem, problem.x0, lambda: problem.add_score(self._totals, (like[0].clone(), like[1])))
        self._weights = Weights(problem, 1, found.forms)
        self._batch = [own[0].copy_(each) for own, each in zip(batch_memory(problem, 1, like), like, strict=True)]
        self._weights.load(slice(0, 1), problem.x0[None])
        self._pass(problem)
        self._graph = stream.capture(partial(self._pass, problem), [torch.Generator(problem.device)])

    def _pass(self, problem: Problem) -> None:
        self._weights.lend(problem, 0)
        problem.add_score(self._totals, (self._batch[0], self._batch[1]))

    def takes(self, batch: Batch) -> bool:
        return all(each.shape == own.shape for each, own in zip(batch, self._batch, strict=True))

    def totals(self, x: Tensor, buffers: Buffers, batches: Iterable[Batch]) -> Tensor:
        """Return what `Problem.totals` does."""
        self._weights.load(slice(0, 1), x[None])
        copy_all([*self.buffers.values()], [buffers[name] for name in self.buffers])
        self._totals.zero_()
        for batch in batches:
            for memory, each in zip(self._batch, batch, strict=True):
                memory.copy_(each)
            self._graph.replay()
        return self._totals.clone()


def _spare_buffers(replicas: Replicas) -> Buffers:
    return copied(replicas.buffers[0]) if replicas.buffers else {}
