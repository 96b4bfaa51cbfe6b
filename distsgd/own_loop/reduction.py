"""Averages gradients during the user's backward pass, so that clipping and GradScaler see the mean, as with DDP."""

from collections.abc import Sequence
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel

from distsgd.algorithms.worker import Group
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.flat_model import is_sharded, local
from distsgd.own_loop.layout import Layout
from distsgd.own_loop.watch import Watch
from distsgd.own_loop.wrappers import Parameters, Wrappers
from distsgd.runner.runtimes.accounting import all_reduce_bytes
from distsgd.runner.runtimes.real.exchange import wait_for
from distsgd.runner.runtimes.real.processes import OWN_BUFFERS
from distsgd.runner.runtimes.real.wire import Wire
from distsgd.runner.torch_shortcuts import after_backward

INTERRUPTED = (
    "an exception interrupted a backward pass while its gradients were being averaged; "
    "on all ranks, call zero_grad() and create a new DistributedOptimizer"
)


class Reducer:
    """Averages the gradients of one backward pass."""

    def begin(self) -> None:
        """Prepare for the first gradient."""

    def add(self, parameter: Tensor) -> None:
        """Note that this parameter's gradient is complete."""

    def end(self, missing: Sequence[Tensor]) -> None:
        """Leave the means in all parameters. The `missing` ones were not added."""


class Buckets(Reducer):
    """Averages whole parameters with torch's own DDP, so the sums round exactly as in `run-experiment`."""

    def __init__(self, parameters: Sequence[Tensor], group: dist.ProcessGroup) -> None:
        # DDP waits when it gets the last gradient. An empty parameter comes last, so that the wait happens in `end`.
        self.last = nn.Parameter(parameters[0].new_empty(0))
        self.is_new = True
        held = Parameters([self.last, *parameters])
        self.ddp = DistributedDataParallel(
            held, process_group=group, gradient_as_bucket_view=True, init_sync=False, **OWN_BUFFERS
        )

    def begin(self) -> None:
        """Do only what we need of DDP's forward pass. All of it takes 300 us."""
        self.ddp.reducer.prepare_for_forward()
        self.ddp.reducer.prepare_for_backward([])

    def end(self, missing: Sequence[Tensor]) -> None:
        for parameter in (*missing, self.last):
            parameter.backward(torch.zeros_like(parameter))
        if self.is_new:  # DDP rearranges its buckets once. Inside the next backward pass, that would change rounding.
            self.is_new = False
            with self.ddp.no_sync(), torch.enable_grad():
                self.ddp()


class Shards(Reducer):
    """Averages each shard with its counterparts in the other workers, as soon as FSDP2 has reduced it."""

    def __init__(self, group: dist.ProcessGroup) -> None:
        self.group = group
        self.works: list[Any] = []

    def begin(self) -> None:
        self.works = []

    def add(self, parameter: Tensor) -> None:
        if parameter.grad is not None:
            share = local(parameter.grad).div_(self.group.size())
            self.works.append(dist.all_reduce(share, group=self.group, async_op=True))

    def end(self, missing: Sequence[Tensor]) -> None:
        for parameter in missing:
            self.add(parameter)
        wait_for(self.works)
        self.works = []


class Reduction:
    """Averages each gradient over this worker's processes, and over the workers that the method asks for."""

    def __init__(
        self, parameters: Sequence[Tensor], layout: Layout, wire: Wire, watch: Watch, wrappers: Wrappers
    ) -> None:
        self.parameters, self.layout, self.wire, self.watch = parameters, layout, wire, watch
        self.wrappers = wrappers
        self.sharded = is_sharded(parameters[0])
        self.nbytes = sum(local(parameter).nbytes for parameter in parameters) // layout.per_worker
        self.accumulates = False  # inside `no_sync()`
        self.first_order: list[int] = []  # DDP arranges its buckets by the order of the first gradients
        self._workers: tuple[int, ...] = ()
        self._ranks: list[int] = []
        self._reducer: Reducer | None = None
        self._hooks: list[Any] = []
        self._ready: dict[int, None] | None = None  # the parameters with a gradient, while a reduction is running
        self._is_done = False

    def expect(self, group: Group | None) -> None:
        """Prepare to average the next gradient over these workers."""
        self._is_done, layout = False, self.layout
        workers = (layout.worker,) if group is None else group.ranks
        if workers == self._workers:
            return
        self.reset()
        self._workers = workers
        self._ranks = [*map(layout.peer, workers)] if self.sharded else [r for w in workers for r in layout.rows[w]]
        self.wrappers.choose(stays_inside=len(workers) == 1)
        if self._is_needed:
            self._reducer = self._new_reducer()
            for index, parameter in enumerate(self.parameters):
                self._hooks.append(parameter.register_post_accumulate_grad_hook(partial(self._on_gradient, index)))

    def _new_reducer(self) -> Reducer:
        processes = self.layout.group_of(self._ranks)
        with torch.enable_grad():
            return Shards(processes) if self.sharded else Buckets(self.parameters, processes)

    @property
    def _is_needed(self) -> bool:
        return len(self._ranks) > 1 and not any(gate.is_open for gate in self.wrappers.gates)

    def _on_gradient(self, index: int, parameter: Tensor) -> None:
        if self._ready is None:
            self._is_done = False
            if self.accumulates or any(gate.accumulates for gate in self.wrappers.gates) or not self._is_needed:
                return
            self._begin()
            after_backward(self._end)
        assert self._ready is not None and self._reducer is not None  # noqa: PT018
        if not self.first_order and parameter.grad is not None and parameter.grad.is_sparse:
            raise ConfigError("model", ..., "has sparse gradients, which cannot be averaged here", "use sparse=False")
        if index in self._ready and not self.sharded:  # DDP takes each gradient only once
            raise LoopError(f"{INTERRUPTED} (if there was no exception, checkpoint with use_reentrant=False)")
        self._ready[index] = None
        self._reducer.add(parameter)

    def _begin(self) -> None:
        assert self._reducer is not None
        self._ready = {}
        self.watch.begin_step()
        with self.watch:
            self._reducer.begin()

    def _end(self, order: Sequence[int] = ()) -> None:
        reducer, ready = self._reducer, self._ready
        assert reducer is not None and ready is not None  # noqa: PT018
        missing = [self.parameters[index] for index in order or range(len(self.parameters)) if index not in ready]
        if not all(parameter.requires_grad for parameter in missing):
            raise LoopError("parameters were frozen during training; create a new DistributedOptimizer after that")
        with self.watch:
            self.wire.timed(lambda: reducer.end(missing))
        self._count_bytes()
        self.first_order = self.first_order or [*ready]
        self._ready, self._is_done = None, True

    def _count_bytes(self) -> None:
        self.wire.split.bytes_sent += all_reduce_bytes(self.nbytes, len(self._workers))

    def check_backward_ended(self) -> None:
        if self._ready is not None:
            raise LoopError(INTERRUPTED)

    def complete(self) -> bool:
        """Average the gradients now, unless the last backward pass did. Return whether that was necessary."""
        if self._reducer is None or self._is_done or not self._is_needed:
            return False
        self._begin()
        self._end()
        return True

    def replay(self, first_order: Sequence[int]) -> None:
        """Give a resumed run the buckets of the original run. They decide how sums of three or more numbers round."""
        if first_order and isinstance(self._reducer, Buckets):
            self._ready = {}
            self._reducer.begin()
            self._end(first_order)
            self._is_done = False
            for parameter in self.parameters:
                parameter.grad = None

    def reset(self) -> None:
        for hook in self._hooks:
            hook.remove()
        self._hooks, self._reducer, self._workers, self._ready, self.first_order = [], None, (), None, []

    def close(self) -> None:
        self.reset()
        self.wrappers.close()
