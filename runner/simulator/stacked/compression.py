"""The compressed means of a stacked run. Virtual workers take them as in the event engine, so any compression works."""

from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import Tensor

from distsgd.algorithms.worker import Handle
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.events.worker import Run, VirtualWorker
from distsgd.runner.simulator.task import Task


class VirtualCompressor:
    """A `Compressor`. Its means are over each group of `size` adjacent workers, and its times are not used."""

    def __init__(self, task: Task) -> None:
        self.cluster = Simulation(task.config, torch.device("cpu"), like=task).cluster
        self.workers = self.cluster.workers

    def gradient(self, g: Tensor, size: int, step: int) -> Tensor:
        return self._of_each(step - 1, lambda worker, i: worker.gradient(g[i].clone(), worker.adjacent(size)))

    def rounded(self, x: Tensor, step: int) -> Tensor:
        for worker in self.workers:
            worker.step = step
        return torch.stack([own.expanded(own.compressed(row), row) for own, row in zip(self.workers, x, strict=True)])

    def mean(self, x: Tensor, size: int, since: Tensor | float | None, of: str, step: int) -> Tensor:
        def mean(worker: VirtualWorker, i: int) -> Handle[Tensor]:
            return worker.all_reduce(x[i], worker.adjacent(size), since[i] if isinstance(since, Tensor) else since, of)

        return self._of_each(step, mean)

    def _of_each(self, step: int, start: Callable[[VirtualWorker, int], Handle[Tensor]]) -> Tensor:
        async def run(worker: VirtualWorker) -> Run:
            worker.step = step
            yield await start(worker, worker.rank)

        results: list[Any] = [None] * len(self.workers)
        for worker in self.workers:
            self.cluster.start(worker, run(worker), partial(results.__setitem__, worker.rank))
        self.cluster.engine.run()
        return torch.stack(results)
