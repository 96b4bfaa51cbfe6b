"""Averages gradients during the backward pass, among workers that may fail.

The buckets are those of torch's DDP, so a run without failures gets the same bits. Their order follows the first
backward pass of the first worker. All workers agree on it once, and a returning worker gets it with its state. Its own
order would not do: that depends on whether it has compiled the model, for one.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial

import torch
from torch import Tensor

from distsgd.algorithms.compression.scattered import Scattered
from distsgd.algorithms.worker import Group
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.real.driver import Request, drive
from distsgd.core.real.means import MeansInPieces
from distsgd.core.real.transport import Reuse
from distsgd.core.torch_shortcuts import shares_memory

FIRST_BUCKET_BYTES, BUCKET_BYTES = 1 << 20, 25 << 20


class SurvivingBuckets:
    """`local` returns this process's part of a gradient. The means belong to the step `ahead` of the worker's count."""

    def __init__(
        self,
        parameters: Sequence[Tensor],
        transport: ElasticTransport,
        group: Group,
        ahead: int = 0,
        local: Callable[[Tensor], Tensor] = lambda gradient: gradient,
    ) -> None:
        self.parameters, self.transport, self.group, self.ahead, self.local = parameters, transport, group, ahead, local
        self._order: list[int] | None = None
        self._buckets = _buckets_of(parameters, math.inf)
        self.begin()

    def begin(self) -> None:
        """Prepare for the first gradient."""
        order = self.transport.gradient_order
        if order is not None and order is not self._order and len(order) == len(self.parameters):
            self._order, self._buckets = order, _buckets_of([self.parameters[i] for i in order], FIRST_BUCKET_BYTES)
        self._scale = self.transport.loss_scale()  # gradients travel without it, since others may have none
        self._ready: dict[Tensor, None] = {}
        self._started, wire = 0, self.transport.wire
        length = sum(self.local(each).numel() for each in self.parameters)
        self._means = MeansInPieces(self._start, len(self.group.ranks), wire.mesh.per_worker, length, is_elastic=True)
        self._means.wait = lambda mean: wire.timed(partial(drive, mean))
        self._missing = {*self._buckets[0]}  # of the next bucket

    def add(self, parameter: Tensor) -> None:
        """Note that this parameter's gradient is complete. FSDP2 may still change a shard until the pass ends."""
        self._ready[parameter] = None
        self._missing.discard(parameter)
        while not (self._missing or self.transport.local.is_sharded) and self._started < len(self._buckets):
            self._start_next()

    @torch.no_grad()
    def end(self, missing: Sequence[Tensor] = ()) -> None:
        """Leave the means in all parameters."""
        self._means.wait = drive  # the caller counts this time
        while self._started < len(self._buckets):
            self._start_next()
        self._means.end()
        for gradient in map(self._gradient, self.parameters) if self._scale != 1 else ():
            gradient.mul_(self._scale)
        if self._order is None and self.group == self.transport.worker.everyone:
            indices = {parameter: index for index, parameter in enumerate(self.parameters)}
            orders = PresentPeers(self.transport).table([*map(indices.__getitem__, self._ready | indices)], torch.int64)
            self.transport.gradient_order = orders[min(orders)].tolist()

    @torch.no_grad()
    def _start_next(self) -> None:
        gradients, step = [*map(self._gradient, self._buckets[self._started])], self.transport.worker.step + self.ahead
        for gradient in gradients if self._scale != 1 else ():
            gradient.div_(self._scale)
        weights = map(self.local, self.parameters)
        self.transport.guard.check_gradient(f"bucket {self._started}", gradients, step, self.group.ranks, weights)
        self._means.add(Scattered(gradients))
        self._started += 1
        if self._started < len(self._buckets):
            self._missing = {each for each in self._buckets[self._started] if each not in self._ready}

    def _start(self, piece: Tensor) -> Request[Tensor]:
        if not self.transport.local.is_sharded:
            self.transport.local.average(piece)
        return self.transport.mean(piece, self.group, "gradient", self.ahead, reuse=Reuse.SCRATCH)

    def _gradient(self, parameter: Tensor) -> Tensor:
        if parameter.grad is None:
            parameter.grad = torch.zeros_like(parameter)
        elif not self.transport.local.is_sharded and shares_memory(parameter.grad):  # the pass may still need it
            parameter.grad = parameter.grad.clone()
        return self.local(parameter.grad)


def _buckets_of(parameters: Sequence[Tensor], first_bytes: float) -> list[list[Tensor]]:
    """Each number type has its own buckets. They are listed in the order in which they become complete."""
    full: list[list[Tensor]] = []
    filling: dict[torch.dtype, list[Tensor]] = {}
    room: dict[torch.dtype, float] = {}
    for each in parameters:
        filling.setdefault(each.dtype, []).append(each)
        room[each.dtype] = room.get(each.dtype, first_bytes) - each.numel() * each.element_size()
        if room[each.dtype] <= 0:
            full.append(filling.pop(each.dtype))
            room[each.dtype] = BUCKET_BYTES
    return [*full, *filling.values()]
