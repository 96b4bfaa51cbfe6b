"""How much memory a simulated run takes, and how many runs a stack may have."""

import math
import weakref
from functools import cache
from typing import Any, NamedTuple, Self

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from distsgd.core.resources import free_memory, memory
from distsgd.runner.settings.schema import Config

CACHE_BYTES = 2**24  # of the iterates of a stack with several runs on a CPU. More would overflow the caches
CPU_BYTES = 2**28  # at the peak of such a stack
SMALL_BYTES = 2**26  # a run whose iterates take less is stacked without a rehearsal
GPU_ROWS = 128  # a GPU is busy with so many workers
USABLE = 0.8  # of the free memory, because allocators leave gaps


class Copies(NamedTuple):
    """How many copies of the model a run holds: iterates, messages, and the state of its method and optimizers."""

    kept: float  # from one step to the next, so it needs at least these
    peak: float

    @classmethod
    def guessed(cls, workers: int) -> Self:
        return cls(workers, 8 * workers)


class LiveVectors(TorchDispatchMode):
    """Counts the living tensors that consist of vectors as long as x, in multiples of x."""

    def __init__(self, x: Tensor) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.length, self.itemsize = len(x), x.itemsize
        self.now = self.kept = self.peak = 0.0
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

    def note_kept(self) -> None:
        """Call this between two steps."""
        self.kept = max(self.kept, self.now)

    def copies(self) -> Copies:
        return Copies(self.kept, max(1.0, self.peak))


def total_on(device: torch.device) -> int:
    return torch.cuda.get_device_properties(device).total_memory if device.type == "cuda" else memory()


def free_on(device: torch.device) -> int:
    """Return the bytes that this process can still use on a device."""
    if device.type != "cuda":
        return free_memory()
    return torch.cuda.mem_get_info(device)[0] + torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)


@cache
def most_message_bytes(device: torch.device) -> int:
    """Return what the messages of a stack may take at once. A CPU is faster with events, which do not copy them."""
    return total_on(device) // 8 if device.type == "cuda" else CPU_BYTES // 2


def runs_per_stack(config: Config, model_bytes: int, run_bytes: int, device: torch.device) -> int:
    """Return how many runs to train together, if each takes `run_bytes`."""
    free_bytes = free_on(device)
    if device.type == "cuda":
        useful = GPU_ROWS // config.ranks
        free_bytes //= math.ceil((config.launcher.at_once or 1) / torch.cuda.device_count())
    else:
        useful = min(CACHE_BYTES // (config.workers * model_bytes), CPU_BYTES // run_bytes)
    return max(1, min(useful, int(USABLE * free_bytes) // run_bytes))
