"""Measures how fast a loader's workers read. They read on while their machine waits, so its steps cannot show that."""

import time
from collections.abc import Callable
from typing import Any

import torch
from torch.utils.data._utils import fetch

from distsgd.integrations.patching import surround_in_class

MEMORY = 0.8  # the weight of a worker's earlier batches


class WorkerTimes:
    """A loader's `worker_init_fn`, which calls the script's own too."""

    def __init__(self, workers: int, own_init: Callable[[int], None] | None) -> None:
        self.own_init = own_init
        self._sums = torch.zeros(workers, 2, dtype=torch.float64, device="cpu").share_memory_()  # seconds and samples

    @property
    def sample_s(self) -> float:
        """The time in which all workers together read one sample, or 0 while that is unknown."""
        seconds, samples = self._sums.sum(0).tolist()
        return float(seconds / (samples or 1) / len(self._sums))

    def __call__(self, worker: int) -> None:
        sums = self._sums[worker].numpy()

        def timed(read: Callable[..., Any], fetcher: Any, indices: Any) -> Any:
            begun_s = time.perf_counter()
            batch = read(fetcher, indices)
            sums[:] = MEMORY * sums + (time.perf_counter() - begun_s, len(indices))
            return batch

        if hasattr(fetch, "_MapDatasetFetcher"):
            surround_in_class(fetch._MapDatasetFetcher, "fetch", timed)
        if self.own_init:
            self.own_init(worker)
