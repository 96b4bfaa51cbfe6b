"""Evaluation among the workers that are present. It gives the same scores as `evaluation.Evaluator`."""

from typing import cast

import torch
from torch import Tensor

from distsgd.runner.data.dataset import Batches
from distsgd.runner.problem import Score
from distsgd.runner.runs.files import Row
from distsgd.runner.runtimes.elastic.worker import ElasticWorker
from distsgd.runner.schema import EvaluationSettings
from distsgd.runner.training.components import Parts
from distsgd.runner.training.evaluation import NOT_SCORED, RECALIBRATION_BATCHES, fold, partial_scores


def evaluate(parts: Parts, calibration: Batches, settings: EvaluationSettings, x: Tensor, last: bool) -> Row:
    """Score each worker's x and their mean. If a worker fails meanwhile, start again without it."""
    worker, problem = cast("ElasticWorker", parts.worker), parts.problem

    def score(model: Tensor | None, part: int, count: int) -> Score:
        batches = parts.dataset.test_batches(settings.batch_size, part, count)
        return NOT_SCORED if model is None else problem.evaluate(model, batches)

    own, buffers = score(x if last or settings.own == "always" else None, 0, 1), worker.buffers()
    while True:
        total, present = _sum(worker, x)
        mean, place = total.to(x.device) / len(present), (present.index(worker.rank), len(present))
        is_same = not problem.buffers() or _share_buffers(parts, calibration, settings, mean.to(x.dtype), present)
        shared = [score(model, *place) for model in (mean.to(x.dtype), parts.centre)]
        worker.set_buffers(buffers)
        table, still = table_of(worker, partial_scores(x, mean, worker.breakdown.bytes_sent, own, *shared))
        if is_same and still == present:
            return fold(table[present], 1)


def table_of(worker: ElasticWorker, row: list[float]) -> tuple[Tensor, list[int]]:
    """Return every worker's row of numbers, by rank, and the ranks that are present."""
    table = torch.zeros(worker.size, len(row), dtype=torch.float64)
    table[worker.rank] = torch.tensor(row, dtype=torch.float64)
    total, present = _sum(worker, table.flatten())
    return total.view_as(table), present


def _sum(worker: ElasticWorker, x: Tensor) -> tuple[Tensor, list[int]]:
    _, total, present = worker.sums.of(x.double(), worker.everyone.ranks, worker.step, "exact")
    return total, present


def _share_buffers(
    parts: Parts, calibration: Batches, settings: EvaluationSettings, mean: Tensor, present: list[int]
) -> bool:
    """Give the model the BatchNorm statistics of the mean model. Return whether all are still present."""
    worker, buffers = cast("ElasticWorker", parts.worker), [*parts.problem.buffers().values()]
    if settings.batch_norm == "recalibrate":
        parts.problem.recalibrate(mean, map(calibration, range(RECALIBRATION_BATCHES)))
    counted = present[:1] if settings.batch_norm == "own" else present
    flat = torch.cat([buffer.flatten() for buffer in buffers])
    total, still = _sum(worker, flat if worker.rank in counted else torch.zeros_like(flat))
    for buffer, piece in zip(buffers, (total / len(counted)).split([*map(torch.numel, buffers)]), strict=True):
        buffer.copy_(piece.view_as(buffer))
    return still == present
