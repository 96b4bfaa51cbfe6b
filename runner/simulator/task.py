"""The data and the model of a simulated run, which both engines train."""

from __future__ import annotations

from contextlib import closing
from functools import partial

import torch

from distsgd.core.resources import cores
from distsgd.runner.configuration.factories import make_sampler, make_task, problem_on
from distsgd.runner.data.clients import Shards
from distsgd.runner.data.dataset import Batches, Dataset
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.problems.own_loss import size
from distsgd.runner.problems.precision import dataset_on
from distsgd.runner.problems.quadratics import StackedSquares
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.gradients.layers.model import StackedModel, stacked_model
from distsgd.runner.simulator.gradients.replicas import Replicas

Stacked = StackedModel | StackedSquares | None


class Task:
    """`like` is the task of a run in the same stack. It lends what does not depend on the seed."""

    def __init__(self, config: Config, device: torch.device, like: Task | None = None) -> None:
        self.config, self._like = config, like
        self.dataset: Dataset
        if like is None or config.is_analytic:
            self._on_host, problem = make_task(config, device)
            self.dataset = dataset_on(self._on_host, config, device, problem.dtype)
        else:
            self._on_host, self.dataset = like._on_host, like.dataset
            problem = problem_on(self._on_host, config, device)
        self._samplers: dict[int, Sampler] = {} if like is None else like._samplers
        self._models: dict[int, Stacked] = {} if like is None else like._models
        if config.seed not in self._samplers:
            self._samplers[config.seed] = make_sampler(config, self._on_host)
        self.sampler = self._samplers[config.seed]
        self.clients_at = Shards(self.sampler, config.workers, len(self._on_host.train_labels))
        self.per_epoch = self.sampler.iterations_per_epoch
        threads = 1 if device.type == "cuda" else config.launcher.threads or cores()
        build = partial(problem_on, self._on_host, config, device)
        self.replicas = Replicas(problem, build, config.ranks, threads, config.threads_per_worker)

    def make_batches(self) -> list[Batches]:
        """Return the training mini-batches of each rank."""
        return [self.dataset.batches(self.sampler, rank, self.config.seed) for rank in range(self.config.ranks)]

    @property
    def stacked_model(self) -> Stacked:
        """The passes of many workers at once, if the run wants them and its model and data allow them."""
        if self.config.seed not in self._models:
            self._models[self.config.seed] = self._stack_model()
        return self._models[self.config.seed]

    def _stack_model(self) -> Stacked:
        if (like := self._like) is not None:
            shared = like.stacked_model
            is_built_in = str(self.config.model.get("_target_")).startswith("distsgd.models.")
            if is_built_in or self.config.is_analytic or like.config.seed == self.config.seed:
                return shared
            if isinstance(shared, StackedModel) and shared.fits(self.replicas.problem):  # a seed may change the wiring
                return shared
        if not self.config.problem.batched:
            return None
        if self.config.is_analytic:
            return StackedSquares(self.replicas.problem.dimension)
        if len(self.dataset.shape) == 1 or size(labels := self.dataset.train_labels) < len(labels):  # some are ignored
            return None
        with closing(self.dataset.batches(self.sampler, 0, self.config.seed)) as batches:
            return stacked_model(self.replicas.problem, batches(0))
