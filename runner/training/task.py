"""The data and the model of a simulated run, which both engines train."""

import torch

from distsgd.core.resources import cores
from distsgd.runner.configuration.factories import make_sampler, make_task
from distsgd.runner.data.dataset import Batches, Dataset
from distsgd.runner.precision import dataset_on
from distsgd.runner.runtimes.gradients import Replicas
from distsgd.runner.schema import Config


class Task:
    def __init__(self, config: Config, device: torch.device) -> None:
        self.config = config
        dataset, problem = make_task(config, device)
        self.dataset: Dataset = dataset_on(dataset, config, device, problem.dtype)
        self.sampler = make_sampler(config, dataset)
        self.per_epoch = self.sampler.iterations_per_epoch
        threads = 1 if device.type == "cuda" else config.launcher.threads or cores()
        self.replicas = Replicas(problem, config.ranks, threads, config.threads_per_worker)

    def make_batches(self) -> list[Batches]:
        """Return the training mini-batches of each rank."""
        return [self.dataset.batches(self.sampler, rank, self.config.seed) for rank in range(self.config.ranks)]
