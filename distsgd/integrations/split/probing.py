"""Runs the pass that all machines repeat in a checking step, with the same random numbers on each."""

import gc
import random
import zlib
from collections.abc import Callable
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.nn.parameter import is_lazy

from distsgd.integrations.split.data import IndexedData, StreamedData
from distsgd.own_loop.script import random_states
from distsgd.own_loop.script.fingerprints import fingerprint
from distsgd.own_loop.script.flat_model import local
from distsgd.split_batch.checks.probes import Probe, is_coarse, projections_of, sampling
from distsgd.split_batch.cutting.losses import tensors_in
from distsgd.split_batch.quotas import Batch
from distsgd.split_batch.split import Split

GENERATORS = torch.Generator, random.Random, np.random.Generator, np.random.RandomState
CHANGES_BUFFER = "each pass changes the model's buffer %s, which would get only one machine's samples"


class Probing:
    """One such pass of this process."""

    def __init__(self, split: Split, data: IndexedData | StreamedData, samples: Batch) -> None:
        self.split = split
        self.data = data
        self._device = split.parameters[0].device
        self._is_noisy = split.is_in_doubt and self._marks_of(samples) != self._marks_of(samples)
        self._generators = _own_generators() if split.is_in_doubt else []
        self._global_states: object = None
        self._own_states: object = None
        self._buffers = self._marks_of_buffers()
        self._prepare_reading()

    def _prepare_reading(self) -> None:
        self.data.close()
        self.split.draw_alike()

    def _marks_of(self, samples: Batch) -> list[int]:
        self._prepare_reading()
        self.data.expect([samples], list, is_plain=False)
        return [fingerprint(each.detach()) for each in tensors_in(self.data.read())]

    def begin(self) -> None:
        """Call this once the batch is read."""
        self.split.note_batch_read()
        self.split.draw_alike()
        self._global_states = random_states.comparable(self._device)
        self._own_states = [*map(_state_of, self._generators)]

    def backward(self, backward: Callable[[float], object], loss: Tensor, weight: float | None) -> None:
        """`backward` gets the factor for the script's `loss`. Without a `weight`, this pass trains nothing."""
        split = self.split
        is_rounded = is_coarse(loss, split.parameters)
        with sampling(loss, split.parameters, discards=weight is None) as gradients:
            backward(float(not split.is_sharded) if weight is None else weight)
        is_noisy = self._is_noisy or self._own_states != [*map(_state_of, self._generators)]
        split.note_probe(Probe(float(loss.detach()), is_rounded, is_noisy, self._setup(), projections_of(gradients)))
        for (name, shape), mark in self._marks_of_buffers().items():
            if self._buffers.get((name, shape), mark) != mark:  # a cache that has only been made has another shape
                split.keep_alone(CHANGES_BUFFER % name)

    def _marks_of_buffers(self) -> dict[tuple[str, torch.Size], int]:
        buffers = self.split.batch_norms.other_buffers()
        return {(name, each.shape): fingerprint(local(each)) for name, each in buffers if not is_lazy(each)}

    def _setup(self) -> int:
        """Two kinds of GPU may turn one seed into other dropout masks."""
        device = self._device
        has_drawn = self._global_states != random_states.comparable(device)
        kind = torch.cuda.get_device_name(device) if device.type == "cuda" else device.type
        has_workers = bool(getattr(self.data.loader, "num_workers", 0))
        return zlib.crc32(repr([has_drawn and kind, has_workers, self.split.options.own.processes]).encode())


def _own_generators() -> list[Any]:
    """Return those that are not global, and which we therefore cannot make equal on all machines."""
    known = torch.default_generator, vars(random)["_inst"], np.random.rand.__self__  # type: ignore[attr-defined]
    found = {id(each): each for each in gc.get_referents(*gc.get_objects()) if type(each) in GENERATORS}
    return [each for key, each in found.items() if key not in map(id, known)]


def _state_of(generator: Any) -> Any:
    if isinstance(generator, torch.Generator):
        return fingerprint(generator.get_state())
    if isinstance(generator, np.random.Generator):
        return repr(generator.bit_generator.state)
    return repr(generator.getstate() if isinstance(generator, random.Random) else generator.get_state())
