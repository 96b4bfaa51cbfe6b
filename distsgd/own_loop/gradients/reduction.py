"""Averages gradients during the user's backward pass, so that clipping and GradScaler see the mean, as with DDP."""

from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from itertools import compress
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from distsgd.algorithms.worker import Group
from distsgd.core.accounting import all_reduce_bytes
from distsgd.core.elastic.buckets import SurvivingBuckets
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.elastic.soundness import BUFFERS, size_of
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.real.wire import Wire
from distsgd.core.torch_shortcuts import after_backward, version
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.gradients.buffers import SharedBuffers
from distsgd.own_loop.gradients.reducers import Buckets, Compressed, Reducer, Shards, ThroughHost
from distsgd.own_loop.gradients.uneven import Event
from distsgd.own_loop.gradients.wrappers import Wrappers
from distsgd.own_loop.ranks.layout import Layout
from distsgd.own_loop.ranks.watch import Watch
from distsgd.own_loop.script.flat_model import is_sharded, local

INTERRUPTED = (
    "an exception interrupted a backward pass while its gradients were being averaged; "
    "on all ranks, call zero_grad() and create a new DistributedOptimizer"
)


class Reduction:
    """Averages each gradient over this worker's processes, and over the workers that the method asks for.

    Among the same processes, it does the rest of what the script's DDP wrappers did before they were switched off.
    """

    def __init__(
        self, parameters: Sequence[Tensor], layout: Layout, wire: Wire, watch: Watch, wrappers: Wrappers
    ) -> None:
        self.parameters, self.layout, self.wire, self.watch = parameters, layout, wire, watch
        self.wrappers, self._own = wrappers, parameters
        self.transport: ElasticTransport | None = None  # with elastic, it takes the means over workers
        self.sharded = is_sharded(parameters[0])
        self.nbytes = sum(local(parameter).nbytes for parameter in parameters) // layout.per_worker
        self.accumulates = False  # inside `no_sync()`
        self.is_paused = False  # inside `averaged()`, where not all ranks run the same forward passes
        self.is_done = False  # the gradients are means
        self.has_overflowed = False  # the mean, under the GradScaler of another worker
        self.first_order: list[int] = []  # DDP arranges its buckets by the order of the first gradients
        self.is_split = False  # machines differ in their passes and wrappers, so they exchange only gradients
        self.unused: list[bool] = []  # with a split batch: the parameters that had no gradient of their own
        self._stays_inside = False
        self._group: Group | None = None
        self.ranks: list[int] = []
        self._workers: tuple[int, ...] = ()
        self._reducer: Reducer | SurvivingBuckets | None = None
        self._hooks: list[Any] = []
        self._ready: dict[int, None] | None = None  # the parameters with a gradient, while a reduction is running
        self._mean: tuple[Tensor | None, int] = None, 0  # one averaged gradient, and its version
        self.buffers = SharedBuffers(wrappers.shared_buffers)
        self.means = self.broadcasts = 0  # in this step
        wrappers.on_change, wrappers.before_forward = self._follow_wrappers, self._before_forward

    def expect(self, group: Group | None) -> None:
        """Prepare to average the next gradient over these workers."""
        self.is_done, self._mean, self.means, self.broadcasts = False, (None, 0), 0, 0
        self.has_overflowed = False
        self._group = group
        workers = (self.layout.worker,) if group is None or self._stays_inside else group.ranks
        if workers != self._workers or (self._reducer is None and self._is_needed):
            self._prepare(workers)

    def stay_inside(self, is_alone: bool) -> None:
        """Spare a machine that is alone the copies of its gradients."""
        if is_alone != self._stays_inside or not self._workers:
            self._stays_inside = is_alone
            self.expect(self._group)

    def begin_again(self) -> None:
        """Drop this step's gradients."""
        for parameter in self.parameters:
            parameter.grad = None
        self.expect(self._group)

    @property
    def would_accumulate(self) -> bool:
        return self.accumulates or any(gate.accumulates for gate in self.wrappers.gates)

    def _prepare(self, workers: tuple[int, ...]) -> None:
        layout = self.layout
        self.reset()
        self._workers = workers
        self.ranks = [*map(layout.peer, workers)] if self.sharded else self.together
        self.wrappers.choose(stays_inside=len(workers) == 1)
        self.parameters = self._with_strays()
        if self._is_needed:
            self._reducer = self._new_reducer()
            for index, parameter in enumerate(self.parameters):
                self._hooks.append(parameter.register_post_accumulate_grad_hook(partial(self._on_gradient, index)))

    def _with_strays(self) -> list[Tensor]:
        return [*self._own, *self.wrappers.strays()]

    def _follow_wrappers(self) -> None:
        self.buffers.forget()
        is_same = [*map(id, self._with_strays())] == [*map(id, self.parameters)]
        if self._workers and (not is_same or (self._reducer is None and self._is_needed)):
            self._prepare(self._workers)

    def _new_reducer(self) -> Reducer | SurvivingBuckets:
        if self.transport is not None and self.averages_workers:
            if self.is_split and (compression := self.transport.worker.compression) and not compression.skips_gradients:
                return Compressed(self.parameters, self.transport)
            return SurvivingBuckets(self.parameters, self.transport, Group(self._workers), ahead=1, local=local)
        processes = self.layout.group_of(self.ranks)
        if self.layout.reduces_on_host and not self.sharded:
            return ThroughHost(self.parameters, processes)
        with torch.enable_grad():
            return Shards(processes) if self.sharded else Buckets(self.parameters, processes)

    @property
    def _is_needed(self) -> bool:
        return len(self.ranks) > 1 and not any(gate.is_open for gate in self.wrappers.gates)

    @property
    def is_due(self) -> bool:
        """Whether this step's gradients must still be averaged."""
        return self._reducer is not None and not self.is_done and self._is_needed

    @property
    def averages_workers(self) -> bool:
        return len(self._workers) > 1

    @property
    def spans_all(self) -> bool:
        return len(self._workers) == self.layout.workers

    @property
    def together(self) -> list[int]:
        """The ranks whose gradients are averaged with this one's, also by the script's DDP or FSDP2."""
        return [rank for worker in self._workers for rank in self.layout.rows[worker]]

    @property
    def was_edited(self) -> bool:
        """Whether the script has changed the mean, for example by clipping."""
        return version(self._mean[0]) != self._mean[1]

    def _before_forward(self, has_grad: bool, is_training: bool, is_synced: bool) -> None:
        is_synced &= not self.accumulates
        if not self.is_paused and self.buffers.is_sent_before_forward(has_grad, is_training, is_synced):
            self.share_buffers()

    def share_buffers(self) -> None:
        """Give all processes the first one's buffers."""
        if not self._is_needed or not (buffers := [each.data for each in self.buffers.tensors]):
            return
        self.broadcasts += 1
        with self.watch:
            source = self.wrappers.announce(Event.BUFFERS)
            if self.transport is not None and self.averages_workers and not self.is_split:
                self.transport.guard.check(BUFFERS, f"pass {self.broadcasts}", buffers, self.transport.worker.step + 1)
            own = torch.cat([each.reshape(-1).view(torch.uint8).to(self._own[0].device) for each in buffers])
            first = self.wire.timed(lambda: self._of_first(own, source))
        for buffer, piece in zip(buffers, first.split([each.nbytes for each in buffers]), strict=True):
            buffer.copy_(piece.clone().view(buffer.dtype).view(buffer.shape))
        self.wire.breakdown.bytes_sent += all_reduce_bytes(own.nbytes, len(self._workers)) // 2

    def _of_first(self, own: Tensor, source: int | None) -> Tensor:
        if self.transport is None:
            source = source if source in self.ranks else self.ranks[0]
            return self.layout.broadcast(own, source, self.layout.group_of(self.ranks))
        if self.averages_workers and not self.is_split:
            return PresentPeers(self.transport).of_first(own, of_processes=True)
        return self.transport.local.of_first(own.cpu())

    def _on_gradient(self, index: int, parameter: Tensor) -> None:
        if self._ready is None:
            self.is_done = False
            if self.would_accumulate or not self._is_needed:
                return
            self._begin()
            after_backward(self._end)
        assert self._ready is not None and self._reducer is not None  # noqa: PT018
        if not self.first_order and parameter.grad is not None and parameter.grad.is_sparse:
            raise ConfigError("model", ..., "has sparse gradients, which cannot be averaged here", "use sparse=False")
        if index in self._ready and not self.sharded:  # DDP takes each gradient only once
            raise LoopError(f"a parameter got a second gradient; checkpoint with use_reentrant=False. Or {INTERRUPTED}")
        self._ready[index] = None
        with nullcontext() if self.transport is None else self.watch:  # only a transport may wait here
            self._reducer.add(parameter)

    def _begin(self) -> None:
        assert self._reducer is not None
        self._ready = {}
        self.watch.begin_step()
        with self.watch:
            self.wrappers.announce(Event.GRADIENTS)
            self._reducer.begin()

    def _end(self, order: Sequence[int] = ()) -> None:
        reducer, ready = self._reducer, self._ready
        assert reducer is not None and ready is not None  # noqa: PT018
        indices = range(len(self.parameters))
        missing = [self.parameters[i] for i in (order if {*order} == {*indices} else indices) if i not in ready]
        if not all(parameter.requires_grad for parameter in missing):
            raise LoopError("parameters were frozen during training; create a new DistributedOptimizer after that")
        unused = [each.grad is None for each in self.parameters] if self.wrappers.finds_unused else None
        if self.is_split and self.averages_workers:
            earlier = self.unused if self.means else [each.grad is None for each in self.parameters]
            self.unused = [was_unused and index not in ready for index, was_unused in enumerate(earlier)]
            unused = None
        with self.watch:
            self.wire.timed(lambda: reducer.end(missing))
            if unused:
                self._leave_without_gradient(unused)
        if self.transport is None:  # it counts its own bytes
            self.wire.breakdown.bytes_sent += all_reduce_bytes(self.nbytes, len(self._workers))
        elif not self.transport.guard.has_scaler and self.transport.membership.has_any_scaler:
            means = [local(each.grad) for each in self.parameters if each.grad is not None]
            self.has_overflowed = bool(size_of(means).flaws)
        self.first_order = self.first_order or [*ready]
        self._ready, self.is_done, self.means = None, True, self.means + 1
        self._mean = (mean := self.parameters[0].grad), version(mean)

    def _leave_without_gradient(self, unused: list[bool]) -> None:
        """Remove the zero gradient of each parameter that no process has used, so that optimizers skip it."""
        votes = torch.tensor(unused, dtype=torch.int32, device="cpu")
        if self.transport is not None and self.averages_workers:
            table = self.wire.timed(partial(PresentPeers(self.transport).table, unused, torch.int32))
            votes = torch.stack([*table.values()]).amin(0)
        else:
            self.wire.timed(lambda: dist.all_reduce(votes, dist.ReduceOp.MIN, self.layout.group_of(self.ranks)))
        for parameter in compress(self.parameters, votes.tolist()):
            parameter.grad = None

    def check_backward_ended(self) -> None:
        if self._ready is not None:
            raise LoopError(INTERRUPTED)

    def complete(self) -> bool:
        """Average the gradients now, unless the last backward pass did. Return whether that was necessary."""
        if is_due := self.is_due:
            if not self.broadcasts:  # this process may have had no forward pass
                self._before_forward(True, any(gate.wrapper.training for gate in self.wrappers.gates), True)
            self.average_now()
        return is_due

    def average_now(self) -> None:
        self._begin()
        self._end()

    def replay(self, first_order: Sequence[int]) -> None:
        """Give a resumed run the buckets of the original run. They decide how sums of three or more numbers round."""
        if first_order and isinstance(self._reducer, Buckets) and len(self.ranks) > 2:
            self._ready = {}
            self._reducer.begin()
            self._end(first_order)
            self.is_done, self._mean = False, (None, 0)  # a gradient would hold on to the first buckets
            for parameter in self.parameters:
                parameter.grad = None

    def forget_order(self) -> None:
        """Drop buckets that were used. Unused ones stay, because making new ones takes a model's memory."""
        if self.first_order or self._ready is not None:
            self.reset()

    def reset(self) -> None:
        for hook in self._hooks:
            hook.remove()
        self._hooks, self._reducer, self._workers, self._ready, self.first_order = [], None, (), None, []

    def close(self) -> None:
        self.reset()
        self.wrappers.close()
