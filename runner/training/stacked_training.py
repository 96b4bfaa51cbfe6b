"""Trains all workers of a synchronous method in one pass, without a clock. It goes only as far as it is asked."""

import math
from typing import Any, cast

import torch
from torch import Tensor

from distsgd.algorithms.worker import Worker
from distsgd.core.survival import methods_in, steps_in_place
from distsgd.runner import config as configs
from distsgd.runner.cluster import make
from distsgd.runner.configuration.code_fingerprint import edits_built_in
from distsgd.runner.configuration.factories import make_algorithm, make_span
from distsgd.runner.configuration.graphs import make_graph
from distsgd.runner.runs.evaluation_steps import EvaluationSteps
from distsgd.runner.runtimes.stacked.steps import ENTRY_BY_ENTRY, Steps
from distsgd.runner.runtimes.stacked.worker import StackedWorker
from distsgd.runner.schema import Config
from distsgd.runner.training.task import Task

STACKED = {
    f"distsgd.algorithms.{name}"
    for name in (
        *("stepwise.LocalSteps", "allreduce.AllReduce", "local_sgd.LocalSGD", "hier_avg.HierAVG", "sasgd.SASGD"),
        *("dpsgd.DPSGD", "sgp.SGP", "d2.D2", "gradient_tracking.GradientTracking", "quasi_global.QuasiGlobal"),
        *("gossip_pga.GossipPGA", "slowmo.SlowMo", "bmuf.BMUF", "qsr.QSR", "diloco.DiLoCo", "switch.Switch"),
        *("eager_diloco.EagerDiLoCo", "easgd.SyncEASGD", "error_reset.ErrorReset", "sparseloco.SparseLoCo"),
    )
}
"""These methods compute entry by entry, and read neither their rank nor the time. A test compares both engines."""


def can_stack(config: Config) -> bool:
    """Return whether the run's numbers do not depend on its clock, and its method may take matrices for vectors."""
    is_plain = not config.compression and config.optimizer["_target_"] in ENTRY_BY_ENTRY
    is_plain &= config.failures["collective"] != "continue" and not (config.is_analytic and config.gpus_per_worker > 1)
    if not (config.problem.batched and is_plain and make.is_predictable(config | {"code": None})):
        return False
    return all(map(_stacks, methods_in(make_algorithm(config)))) and not edits_built_in(config)


def _stacks(method: Any) -> bool:
    settings = vars(method)
    reads_time = settings.get("by_speed") or (settings.get("overlap") and settings.get("merge") == "arrived")
    reads_rank = settings.get("dropped") or settings.get("present") is not None
    return f"{type(method).__module__}.{type(method).__name__}" in STACKED and not (reads_time or reads_rank)


class StackedTraining:
    """Keeps the losses and rates until `forget_before`, and an evaluation's iterates until a later one's are read."""

    def __init__(self, config: Config, task: Task) -> None:
        self.algorithm, problem = make_algorithm(config), task.replicas.problem
        span = make_span(config, task.per_epoch)
        self.steps = Steps(config, task.replicas, task.make_batches(), span, math.prod(task.dataset.shape))
        self.steps.overwrites_x = steps_in_place(self.algorithm)
        graph = make_graph(config, self.algorithm, config.workers, task.per_epoch)
        starts = torch.stack([problem.start_of(rank) for rank in range(config.workers)])
        length = task.per_epoch, configs.iterations(config, task.per_epoch)
        self.worker = StackedWorker(starts, make.workers_per_node(config), *length, config.seed, graph, self.steps)
        self.evaluated = EvaluationSteps.of(config.evaluation.every, task.per_epoch, config.epochs)
        self._run, self._has_ended = self.algorithm.run(cast("Worker", self.worker)), False
        self._records: dict[int, tuple[list[float], float]] = {}
        self._models: dict[int, tuple[Tensor, Tensor | None]] = {}

    def loss_and_rate(self, rank: int, step: int) -> tuple[float, float]:
        """Return a worker's loss in a step, and the learning rate of the next."""
        self._train_to(step)
        losses, lr = self._records[step]
        return losses[rank], lr

    def models(self, step: int) -> tuple[Tensor, Tensor | None]:
        """Return the iterates (n, d) after an evaluated step, and the centre (d,) if the method has one."""
        self._train_to(step if step < self.evaluated.last else math.inf)  # after the last, the method settles
        self._models = {later: models for later, models in self._models.items() if later >= step}
        return self._models[step]

    def forget_before(self, step: int) -> None:
        self._records = {later: record for later, record in self._records.items() if later >= step}

    def _train_to(self, step: float) -> None:
        while self.worker.step < step and not self._has_ended:
            try:
                self._run.__anext__().__await__().send(None)  # it never waits
            except StopIteration as stop:
                self._record(stop.value)
            except StopAsyncIteration:
                self._has_ended = True

    def _record(self, x: Tensor) -> None:
        step = self.worker.step
        self._records[step] = self.steps.losses.tolist(), self.steps.lr
        if self.evaluated.is_due(step):
            centre = getattr(self.algorithm, "centre", None)
            self._models[step] = x.clone(), None if centre is None else centre(self.worker.state)[0].clone()
