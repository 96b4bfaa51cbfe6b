"""Where a method's vectors live, and whether those that it gives up are overwritten.

`algorithms.worker.Worker` documents `update`, `stored` and `kept`. Without `reuses`, each of them makes a new vector.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

from distsgd.algorithms.compression.pieces import Room, pieces_on, staged
from distsgd.algorithms.worker import Vector
from distsgd.core.mapped_files import MappedFiles
from distsgd.core.serialization import decode, encode
from distsgd.core.torch_shortcuts import shares_memory
from distsgd.core.vectors import as_it_is


@dataclass
class VectorMemory:
    device: torch.device | None = None  # on which the worker computes; None in the simulator
    reuses: bool = False
    offloads: bool = False
    is_model: Callable[[Tensor], bool] = lambda _: False  # the model's parameters are views of this vector
    is_frozen: bool = False  # for now, the worker may still go back to the method's last state

    def may_overwrite(self, x: Tensor) -> bool:
        """A vector that shares its memory may be part of a loaded state that the script still holds."""
        return self.reuses and not self.is_frozen and (self.is_model(x) or not shares_memory(x))

    @property
    def room(self) -> Room:
        return Room(self.may_overwrite, self.offloads, splits_messages=self.device is not None)

    def on_device(self, x: Vector) -> Vector:
        """A method may offer a vector that it has offloaded as its iterate. Return a copy that the model can use."""
        return x.to(self.device) if self.offloads and x.is_cpu else x

    def kept(self, x: Vector, over: Vector | None) -> Vector:
        if over is not None and self._fits(x, over) and over.device == self.device:
            return _written(x, over)
        return x.to(self.device) if self.offloads and x.is_cpu else as_it_is(x)

    def stored(self, x: Vector, over: Vector | None) -> Vector:
        if over is not None and self._fits(x, over) and (over.is_cpu or not self.offloads):
            return _written(x, over)
        return self.room.new(x.shape, x.dtype, x.device).copy_(x) if self.offloads else as_it_is(x)

    def update(self, rule: Callable[..., Any], vectors: Sequence[Vector | None]) -> Any:
        if not self.reuses:
            return rule(*vectors)
        assert self.device is not None
        length = next(len(each) for each in vectors if each is not None)
        # Ask now, because the pieces below are views and would count as sharing the memory.
        is_free = [isinstance(each, Tensor) and self.may_overwrite(each) for each in vectors]
        results: list[Tensor] = []
        for piece in pieces_on(self.device, slice(0, length), rows=len(vectors) + 1):
            values = rule(*[None if each is None else staged(each[piece], self.device) for each in vectors])
            parts = values if isinstance(values, tuple) else (values,)
            results = results or [
                self._instead_of(old, free, length, new)
                for old, free, new in zip(vectors, is_free, parts, strict=False)
            ]
            for result, part in zip(results, parts, strict=True):
                result[piece] = part
        return tuple(results) if isinstance(values, tuple) else results[0]

    def placed(self, state: Any, algorithm: Any = None) -> Any:
        """Return a loaded state with each vector where it belongs. Those that are there share their memory with it.

        A vector from `torch.load(mmap=True)` is copied, because the next checkpoint may overwrite its file.
        """
        if self.device is None:
            return state
        iterates = [algorithm.iterate(state), algorithm.mass(state)] if self.offloads and algorithm and state else []
        moved: dict[int, Tensor] = {}
        files = MappedFiles()

        def move(x: Tensor) -> Tensor:
            if id(x) not in moved and self.offloads and not any(x is each for each in iterates):
                moved[id(x)] = x.data if x.is_cpu and x.is_pinned() else self.stored(x, None)
            elif id(x) not in moved:
                moved[id(x)] = x.data.to(self.device, copy=files.hold(x))  # unlike `detach`, it counts its own changes
            return moved[id(x)]

        return decode(tree_map_only(Tensor, move, encode(state)))

    def _fits(self, x: Vector, over: Vector) -> bool:
        return self.reuses and over.dtype == x.dtype and self.may_overwrite(over)

    def _instead_of(self, old: Tensor | None, is_free: bool, length: int, like: Tensor) -> Tensor:
        if old is not None and is_free and old.dtype == like.dtype:
            return old
        is_stored = old is None or old.device != like.device
        return self.room.new([length], like.dtype, like.device) if is_stored else like.new_empty(length)


def _written(x: Vector, over: Vector) -> Vector:
    return x if over is x else over.copy_(x)
