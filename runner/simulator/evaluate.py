"""Evaluation in the simulator. It scores snapshots of the workers, so it takes no virtual time."""

from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import dataclass

import torch
from torch import Tensor

from distsgd.core.member import Buffers
from distsgd.core.vectors import as_it_is
from distsgd.runner.data.dataset import Batch
from distsgd.runner.data.sampling import Limited
from distsgd.runner.data.scored import Scored
from distsgd.runner.problems.problem import Score, copied
from distsgd.runner.problems.randomness import kept_generators
from distsgd.runner.runs import own_values
from distsgd.runner.runs.files import Row
from distsgd.runner.runtimes.metrics import Values
from distsgd.runner.simulator.gradients.layers.model import StackedModel
from distsgd.runner.simulator.task import Task
from distsgd.runner.training.evaluation import (
    NOT_SCORED,
    RECALIBRATION_BATCHES,
    distance_between,
    fold,
    mean_in_order,
    packed,
)
from distsgd.runner.training.saving import Keep, Weights

SHORT = 256  # values


@dataclass
class Snapshot:
    """The state of a worker between two steps."""

    x: Tensor
    buffers: list[Buffers]  # for each of its GPUs
    centre: Tensor | None
    bytes_sent: int  # per GPU
    recorded: Values


Snapshots = dict[int, Snapshot]  # by worker
Evaluate = Callable[[Snapshots, list[Tensor], bool], Row]


class Evaluator:
    """Scores snapshots in a thread pool. It splits the test set as real processes do, to get the same bits."""

    keep: Keep | None = None  # as on real processes

    def __init__(self, task: Task) -> None:
        config, self.replicas, self.dataset = task.config, task.replicas, task.dataset
        self.gpus_per_worker = config.gpus_per_worker
        self.settings, self.batched, self.batch_norm = config.evaluation, config.problem.batched, config.batch_norm
        self.scored = Scored(task.dataset, self.settings)
        model = None if task.replicas.buffers else task.stacked_model
        self.stacked = model if isinstance(model, StackedModel) else None
        self.shows_centre = config.evaluated_model == "centre"
        self.shows_workers = config.evaluated_model == "workers"
        self.sampler, self.seed = Limited(task.sampler, RECALIBRATION_BATCHES), config.seed

    def evaluate(self, workers: Snapshots, server_shards: list[Tensor], last: bool) -> Row:
        gpus = [(rank, lane) for rank in sorted(workers) for lane in range(self.gpus_per_worker)]
        first = workers[min(workers)]
        mean = mean_in_order(workers[rank].x for rank in sorted(workers))
        buffers = self._mean_buffers(mean.to(first.x.dtype), workers, gpus) if self.replicas.buffers else {}
        is_whole = self.batched or self.dataset.test_size == 1  # problem.batched prefers speed to equal bits
        parts = 1 if is_whole else len(gpus)
        centre = torch.cat(server_shards) if server_shards else first.centre
        xs = [as_it_is(workers[rank].x) for rank, _ in gpus]  # two threads must not read the same tensor
        centres = [] if centre is None else [as_it_is(centre) for _ in range(parts)]
        shown = centre if centre is not None and self.shows_centre else mean.to(first.x.dtype)
        trained = self._training_scores(shown, buffers, parts)
        distances = _distances_of_short(xs, mean)
        own = self._own_scores(workers, gpus, xs) if last or self.settings.own == "always" else [NOT_SCORED] * len(gpus)

        def score_on(gpu: int) -> list[float]:
            rank, _ = gpus[gpu]
            averaged = self._score(mean.to(first.x.dtype), buffers, gpu, parts) if gpu < parts else NOT_SCORED
            central = self._score(centres[gpu], buffers, gpu, parts) if gpu < len(centres) else NOT_SCORED
            scores = workers[rank].bytes_sent, own[gpu], averaged, central, trained.get(gpu, NOT_SCORED)
            return packed(distances[gpu] if distances else distance_between(xs[gpu], mean), *scores)

        rows = self.replicas.map(score_on, range(len(gpus)))
        if last and self.keep is not None:
            self.keep(Weights(shown, buffers))
        table = torch.tensor(rows, dtype=torch.float64)
        recorded = own_values.averaged(workers[rank].recorded for rank in sorted(workers))
        return fold(table, self.gpus_per_worker, None, self.replicas.problem, shown, self.shows_workers) | recorded

    def _own_scores(self, workers: Snapshots, gpus: list[tuple[int, int]], xs: list[Tensor]) -> list[Score]:
        """Score each GPU's part of the test set with its worker's model. After a mean, many models are equal."""
        lanes = self.gpus_per_worker
        buffers = [workers[rank].buffers[lane] if self.replicas.buffers else {} for rank, lane in gpus]
        alike = [*range(len(gpus))]  # the first of a row of equal models
        for gpu in range(lanes, len(gpus)):
            one, other = ([xs[each], *buffers[each].values()] for each in (gpu, gpu - lanes))
            if all(map(torch.equal, one, other)):
                alike[gpu] = alike[gpu - lanes]
        distinct = sorted({*alike})
        scores = self.replicas.map(lambda gpu: self._score(xs[gpu], buffers[gpu], gpu % lanes, lanes), distinct)
        by_gpu = dict(zip(distinct, scores, strict=True))
        return [by_gpu[gpu] for gpu in alike]

    def _training_scores(self, x: Tensor, buffers: Buffers, parts: int) -> dict[int, Score]:
        """Score each part of the training samples at x."""
        if not len(self.scored.training):
            return {}
        if self.stacked:
            return {0: _score_of(self.stacked, x, self.scored.whole(are_trained=True))}
        copies = [as_it_is(x) for _ in range(parts)]

        def score(part: int) -> Score:
            return self.replicas.holding(buffers).evaluate(copies[part], self.scored.trained(part, parts))

        with kept_generators():  # as on real processes
            return dict(enumerate(self.replicas.map(score, range(parts))))

    def _score(self, x: Tensor, buffers: Buffers, part: int, parts: int) -> Score:
        if self.stacked and parts == 1:
            return _score_of(self.stacked, x, self.scored.whole(are_trained=False))
        problem = self.replicas.holding(buffers)
        return problem.evaluate(x, self.scored.held_out(part, parts))

    def _mean_buffers(self, mean: Tensor, workers: Snapshots, gpus: list[tuple[int, int]]) -> Buffers:
        every = [workers[rank].buffers[lane] for rank, lane in gpus]
        if self.batch_norm == "own":
            return every[0]
        if self.batch_norm == "recalibrate":
            ranks = [rank * self.gpus_per_worker + lane for rank, lane in gpus]
            every = self.replicas.map(lambda rank: self._recalibrated(mean, rank), ranks)
        return {
            name: mean_in_order(each[name] for each in every).to(first.dtype) if first.is_floating_point() else first
            for name, first in every[0].items()
        }

    def _recalibrated(self, mean: Tensor, rank: int) -> Buffers:
        buffers = copied(self.replicas.buffers[rank])
        problem = self.replicas.holding(buffers)
        with closing(self.dataset.batches(self.sampler, rank, self.seed)) as batches:
            problem.recalibrate(mean, map(batches, range(RECALIBRATION_BATCHES)))
        self.replicas.take_back(buffers)
        return buffers


def _score_of(model: StackedModel, x: Tensor, batches: Iterable[Batch]) -> Score:
    [[correct, loss, samples, in_top5]] = model.scores(x[None], batches, buffers={}).tolist()
    return Score(int(correct), loss, int(samples), in_top5=in_top5)


def _distances_of_short(xs: list[Tensor], mean: Tensor) -> list[float]:
    """Measure all distances in one call, if the vectors are so short that the calls would take longer than the sums."""
    if len(mean) > SHORT or not mean.is_cpu:
        return []
    distances: list[float] = torch.linalg.vector_norm(torch.stack(xs) - mean, dim=1).tolist()
    return distances
