"""Measures what a method would cost on this machine: the time of its arithmetic, and the memory that is left for it."""

import math
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

import torch

from distsgd.algorithms.compression.encoding import Compression, Encoding, Memory
from distsgd.algorithms.compression.pieces import as_one_piece
from distsgd.algorithms.devices import is_accelerator
from distsgd.algorithms.diloco import nesterov_step
from distsgd.algorithms.worker import Group, Payload, Vector, Worker
from distsgd.core import resources
from distsgd.core.compressing import EarlyChange, compressed_mean
from distsgd.core.handles import Ready
from distsgd.core.layers import Layer, placed
from distsgd.core.memory import VectorMemory
from distsgd.core.real.driver import drive
from distsgd.own_loop.worker import LoopWorker

MOST_VALUES = {"cpu": 1 << 20, "cuda": 1 << 25}  # that are timed. The time for a larger model is scaled up
GPU_SHARE = 32  # a GPU times this part of the model as one piece. In many small pieces, it would only time launches
SPARE = 0.1  # of the free memory stays unused, because later batches may be larger


class _Echo:
    """Stands in for a worker, and answers each message at once with the same message."""

    rank = progress = 0

    def __init__(self, layers: Sequence[Layer]) -> None:
        self.layers = placed(layers)

    def random(self, *_: object) -> random.Random:
        return random.Random(0)

    def all_reduce(self, x: Vector, group: Group) -> Ready[Vector]:
        return Ready(x)

    def exchange(self, outgoing: Mapping[int, Payload], incoming: Sequence[int]) -> Ready[dict[int, Payload]]:
        return Ready(dict(zip(incoming, outgoing.values(), strict=True)))


def sample_of(layers: Sequence[Layer], most: int) -> list[Layer]:
    """Return layers with about `most` values in all. They are evenly spread, and large ones lose rows."""
    sample, owed = [], 0.0
    share = min(1.0, most / max(1, sum(layer.shape.numel() for layer in layers)))
    for layer in layers:
        owed += share * (size := layer.shape.numel())
        if size and owed >= min(size, most / 2):
            rows = [math.ceil(each * min(1.0, owed / size)) for each in layer.shape[:1]]
            sample.append(layer._replace(shape=torch.Size([*rows, *layer.shape[1:]])))
            owed -= sample[-1].shape.numel()
    return sample


class Costs:
    """Times the methods' own code on random vectors. It sends nothing, and does not touch the model."""

    def __init__(self, worker: LoopWorker, workers: int | None = None) -> None:
        flat, self.clock, self.group = worker.inner.flat, worker.clock, Group(worker.everyone.ranks[:workers])
        self._is_gpu = is_accelerator(flat.device)
        on_gpu = min(MOST_VALUES["cuda"], len(flat.home) // GPU_SHARE) if self._is_gpu else 0
        layers = sample_of(flat.layers, max(MOST_VALUES["cpu"], on_gpu))
        self.echo, length = cast("Worker", _Echo(layers)), max(1, sum(layer.shape.numel() for layer in layers))
        self.factor, self.memory = len(flat.home) / length, VectorMemory(flat.device, reuses=True)
        self.x = torch.randn(length, generator=torch.Generator(), device="cpu").to(flat.device, flat.dtype)
        self.out = torch.zeros_like(self.x)

    def codec_s(self, compression: Compression) -> float:
        memory: Memory = {}
        room = self.memory.room._replace(splits_messages=not self._is_gpu)
        arguments = compression, self.echo, self.x, None, self.group, memory, room, self.out
        return self._seconds(lambda: drive(compressed_mean(*arguments)))

    def early_codec_s(self, encoding: Encoding) -> float:
        """In a mean that overlaps with training, each worker decodes the messages of all."""

        def mean() -> Vector:
            change = EarlyChange(encoding, self.echo, self.x, 0.0)
            return change.mean(dict.fromkeys(self.group.ranks, change.encoded(self.x)))

        return self._seconds(mean)

    def outer_s(self) -> float:
        def step(x: Vector, m: Vector) -> tuple[Vector, Vector]:
            return nesterov_step(x, x - m, m, 0.5, 0.5, nesterov=True)

        return self._seconds(lambda: self.memory.update(step, [self.x, self.out]))

    def _seconds(self, work: Callable[[], Any]) -> float:
        times = []
        for _ in range(2):  # the first call loads kernels
            start_s = self.clock.now()
            with as_one_piece():
                work()
            times.append(self.clock.now() - start_s)
        return self.factor * min(times)


def free_bytes(device: torch.device, processes: int) -> float:
    """Return the memory that was still free at the peak of the steps so far. So many `processes` share the host's."""
    gpu: Any = torch.get_device_module(device) if is_accelerator(device) else None
    if not hasattr(gpu, "mem_get_info"):  # Apple's GPUs share the host's memory
        return (1 - SPARE) * max(0.0, resources.free_memory() / processes - resources.below_peak())
    usable = gpu.mem_get_info(device)[0] + gpu.memory_reserved(device)
    return (1 - SPARE) * max(0, int(usable - gpu.max_memory_allocated(device)))
