"""How much memory a simulated run takes, and how many runs a stack may have."""

import weakref
from functools import cache
from typing import Any

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from distsgd.core.resources import free_memory
from distsgd.runner.settings.schema import Config

CACHE_BYTES = 2**24  # of all that a stack of several runs keeps on a CPU, per matrix. More would overflow the caches
CPU_BYTES = 2**28  # at the peak of such a stack
GPU_ROWS = 128  # a GPU is busy with so many workers
USABLE = 0.8  # of the free memory, because allocators leave gaps


class LiveVectors(TorchDispatchMode):
    """Counts the living tensors that consist of vectors with `length` entries, in multiples of one vector's bytes."""

    def __init__(self, length: int, dtype: torch.dtype) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.length, self.itemsize = length, dtype.itemsize
        self.now = self.peak = 0.0
        self._seen: dict[int, weakref.ref[Any]] = {}

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # torch would import its compiler, which takes seconds

    def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = function(*args, **kwargs or {})
        for each in (result,) if isinstance(result, Tensor) else tree_leaves(result):
            if isinstance(each, Tensor) and each.layout == torch.strided:
                self._count(each.untyped_storage())
        return result

    def _count(self, storage: torch.UntypedStorage) -> None:
        if (key := id(storage)) in self._seen or storage.nbytes() % self.length:
            return
        vectors = storage.nbytes() / self.length / self.itemsize

        def freed(_: object) -> None:
            self.now -= vectors
            del self._seen[key]

        self._seen[key] = weakref.ref(storage, freed)
        self.now += vectors
        self.peak = max(self.peak, self.now)


def free_on(device: torch.device) -> int:
    """Return the bytes that this process can still use on a device."""
    if device.type != "cuda":
        return free_memory()
    return torch.cuda.mem_get_info(device)[0] + torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)


@cache
def most_message_bytes(device: torch.device) -> int:
    """Return what the messages of a stack may take at once. A CPU is faster with events, which do not copy them."""
    return torch.cuda.get_device_properties(device).total_memory // 8 if device.type == "cuda" else CPU_BYTES // 2


def runs_per_stack(config: Config, model_bytes: int, run_bytes: int, free_bytes: int) -> int:
    """Return how many runs to train together, if each takes `run_bytes`."""
    if config.device == "cuda":
        useful = GPU_ROWS // config.ranks
    else:
        useful = min(CACHE_BYTES // (config.workers * model_bytes), CPU_BYTES // run_bytes)
    return max(1, min(useful, int(USABLE * free_bytes) // run_bytes))
