"""The worker of `run-experiment`, except that its gradients come from the user's loop."""

import sys
from collections.abc import Collection, Mapping
from typing import Any, TypeVar, cast

import torch
import torch.distributed as dist
from torch import Tensor

from distsgd.algorithms.worker import Group, Payload, Vector
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.checks import workers_differ
from distsgd.own_loop.inner import Inner
from distsgd.own_loop.layout import Layout
from distsgd.own_loop.method import Method
from distsgd.runner.machine.clock import clock_for
from distsgd.runner.runtimes.encoding import instances_in
from distsgd.runner.runtimes.handles import Composed
from distsgd.runner.runtimes.real.driver import drive
from distsgd.runner.runtimes.real.exchange import Exchange, wait_for
from distsgd.runner.runtimes.real.processes import GradientRequest, MeanRequest, ProcessWorker
from distsgd.runner.runtimes.real.wire import Wire

S = TypeVar("S")


class Backward(GradientRequest):
    """A request for the user's next `loss.backward()`. The method pauses here until `step()`."""

    def __init__(self, x: Vector, mean_over: Group | None) -> None:
        super().__init__(x, _not_yet)
        self.mean_over = mean_over

    def answer(self, g: Vector) -> None:
        self._value, self._wait = g, None
        del self.x  # otherwise the old parameters would have to be kept


def _not_yet() -> Vector:
    raise LoopError("the method's state holds a gradient that it has not awaited, so the state cannot be saved")


class OuterWire(Wire):
    """Counts only the bytes that go to other workers."""

    def gathered(self, share: Tensor, length: int) -> Vector:
        sent = self.split.bytes_sent
        whole = super().gathered(share, length)
        self.split.bytes_sent = sent
        return whole


class LoopWorker(ProcessWorker):
    mesh: Layout

    def __init__(self, layout: Layout, inner: Inner, method: Method, steps_per_epoch: int | None, seed: int) -> None:
        if not method.synchronous:
            layout.allow_asynchronous_messages()
        clock = clock_for(inner.flat.device)
        super().__init__(
            layout,
            problem=cast("Any", inner.flat),
            batches=cast("Any", None),
            draws=sys.maxsize,
            optimizer=cast("Any", inner),
            graph=method.graph,
            clock=clock,
            per_epoch=steps_per_epoch or 0,
            seed=seed,
            asynchronous=not method.synchronous,
            timeout_s=layout.timeout.total_seconds(),
        )
        self.wire, self.inner, self.name = OuterWire(layout, clock, self.split), inner, method.name
        self.compress(method.compression, method.algorithm)
        self.resumed: Any = None  # the state that the method gets when it starts
        self.given_loss: Tensor | float | None = None
        self.knows_lr = False  # true between a gradient and its `descend`
        self.guessed_lr: float | None = None  # what the method was told at another time
        self._exchanges: list[Exchange] = []
        self._means: list[dist.Work] = []

    def restore(self, state: S) -> S:
        self.state, self.resumed = state if self.resumed is None else self.resumed, None
        return cast("S", self.state)

    @property
    def node(self) -> Group:
        return self.mesh.node

    @property
    def epoch(self) -> float:
        if not self.per_epoch:
            raise ConfigError("method", self.name, "counts epochs", "pass steps_per_epoch=len(loader)")
        return super().epoch

    @property
    def lr(self) -> float:
        if not self.knows_lr:
            self.guessed_lr = self.inner.lr
        return self.inner.lr

    @property
    def last_loss(self) -> float:
        if self.given_loss is None:
            raise LoopError(f"{self.name} compares the workers' losses; call optimizer.step(loss=loss)")
        self.loss = torch.as_tensor(self.given_loss).detach().mean()
        return super().last_loss

    def descend(self, x: Vector, g: Vector, prepared: bool = False) -> Vector:
        self.knows_lr = False
        return self.inner.descend(x, g, prepared)

    def gradient_at(self, x: Vector, mean_over: Group | None) -> Backward:
        self._exchanges = [exchange for exchange in self._exchanges if exchange.is_open]
        self._means = [work for work in self._means if not work.is_completed()]
        return Backward(x, mean_over)

    def exchange(
        self, outgoing: Mapping[int, Payload], incoming: Collection[int], like: Payload | None = None
    ) -> Exchange:
        self._exchanges.append(super().exchange(outgoing, incoming, like))
        return self._exchanges[-1]

    def mean_of(self, x: Vector, group: Group) -> MeanRequest:
        request = super().mean_of(x, group)
        self._means += request.works
        return request

    def uncounted_mean(self, x: Tensor, of_processes: bool = False) -> Tensor:
        """Return the mean over all workers, or over all their processes. It does not count as training."""
        group = self.mesh.group_of(range(self.mesh.ranks)) if of_processes else self.mesh.across(self.everyone)
        total = x.to(torch.promote_types(x.dtype, torch.float32), copy=True)
        dist.all_reduce(total, group=group)
        return total.div_(group.size())

    def differs(self) -> bool:
        """Return whether the workers' models differ. All processes must call this."""
        return workers_differ(self.inner.flat, self.mesh)

    def drain(self) -> None:
        """Complete all messages in flight. Other workers may still need them, even if this one stops."""
        wait_for(self._means)
        while self.outbox:
            wait_for(self.outbox.popleft())
        for handle in (*self._exchanges, *instances_in(self.state, Composed)):
            drive(handle)
        self._exchanges, self._means = [], []
