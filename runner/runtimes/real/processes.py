"""The worker of `run-experiment` on real processes. It computes the gradients of a `Problem`.

In an `asynchronous` run, only a worker's first process runs the algorithm. The others follow it and compute gradients.
"""

from collections.abc import Iterator
from typing import Any, cast

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel

from distsgd.algorithms.compression.declared import counted_as, counted_bytes
from distsgd.algorithms.compression.scattered import Scattered
from distsgd.algorithms.worker import Group, Handle, LateStep, Payload, Plus, Vector
from distsgd.core.accounting import all_reduce_bytes
from distsgd.core.elastic.buckets import SurvivingBuckets
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.member import Saved
from distsgd.core.real.driver import drive
from distsgd.core.real.hand_over import hand_over
from distsgd.core.real.worker import OWN_BUFFERS, GradientRequest, RealWorker
from distsgd.runner.data.dataset import Batches
from distsgd.runner.errors import RunFailedError
from distsgd.runner.problems.optimizer import LocalOptimizer
from distsgd.runner.problems.problem import Problem
from distsgd.runner.runtimes.clients import Moves, WithClients
from distsgd.runner.runtimes.real.in_place import IN_THE_MODEL, InPlaceSteps, step_in_pieces
from distsgd.runner.runtimes.real.modelled import Modelled
from distsgd.runner.runtimes.real.surviving_ddp import SurvivingDDP

Reducer = Any  # torch's DDP, or `SurvivingDDP`

DONE, HOLD = -1, -2  # orders to followers: training is over; stop for a checkpoint


class ProcessWorker(WithClients, RealWorker):
    """A worker or server on this process. `training.components.assemble` gives it its parts."""

    optimizer: LocalOptimizer
    problem: Problem
    batches: Batches  # returns the mini-batch with a given number, and always the same one for that number
    counters = (*RealWorker.counters, "recorded")
    modelled: Modelled | None = None
    in_place: InPlaceSteps | None = None
    steps_in_pieces = False
    _reducer: tuple[Group | None, Reducer] | None = None
    _backward_done: Any = None  # the clock's mark at the end of the backward pass
    _has_hook = False
    _saved_reducer: list[int] | None = None  # until the first gradient after resuming; see `save`

    def save(self, keeps_reducer: bool = False) -> Saved:
        """DDP sums its first gradient in a different order, and a resumed run has a new DDP.

        So this run gets a new one too, which the results of `checkpoint_every` depend on. If it `keeps_reducer`, the
        checkpoint changes no bit, and a resumed run discards the first gradient of its DDP instead.
        """
        if not keeps_reducer:
            self._reducer = None
            for parameter in self.problem.parameters:
                parameter.grad = None  # or the old buckets would live beside the new ones
        waited_s = self.breakdown.wait_s
        saved = super().save()  # waits for pending handles, which must not count as waiting time
        self.clock.now()
        saved["split"]["wait_s"] = self.breakdown.wait_s = waited_s
        if keeps_reducer and self._reducer is not None:
            saved["reducer"] = _ranks_of(self._reducer[0])
        return saved

    def load(self, saved: Saved) -> None:
        super().load(saved)
        self._saved_reducer = saved.get("reducer")

    def buffers(self) -> list[dict[str, Tensor]]:
        return [{name: buffer.clone() for name, buffer in self._changing_buffers().items()}]

    def set_buffers(self, buffers: list[dict[str, Tensor]]) -> None:
        for name, buffer in self._changing_buffers().items():
            if name in buffers[0] or buffer.is_floating_point():  # earlier releases did not save the counters
                buffer.copy_(buffers[0][name])

    def _changing_buffers(self) -> dict[str, Tensor]:
        """Return the statistics, and counters such as BatchNorm's num_batches_tracked."""
        counters = {name: buffer for name, buffer in self.problem.model.named_buffers() if buffer.dim() == 0}
        return self.problem.buffers() | counters

    def first_buffers(self) -> dict[str, Tensor]:
        [buffers] = self.buffers()
        for each in buffers.values() if self.mesh.per_worker > 1 else ():
            self.mesh.broadcast(each, self.mesh.process_of(self.rank), self.mesh.inside)
        return buffers

    def bytes_of(self, payload: Payload) -> int:
        shares = [counted_as(self.wire.share(part), part) for part in payload if isinstance(part, Tensor)]
        return sum(map(counted_bytes, (*shares, *self.wire.padding(shares)))) + 8 * (len(payload) - len(shares))

    async def hand_over(self, moves: Moves, owned_by: Any) -> None:
        await hand_over(self, moves, owned_by(self))

    def form_group(self, there: Group) -> None:
        self.mesh.part(there)

    def come_back(self) -> None:
        super().come_back()
        self._reducer = None  # the others have made a new one meanwhile
        self._saved_reducer = None
        if self.in_place is not None:
            self.in_place.look_again()

    # -- computing -------------------------------------------------------------------------------------------------

    def gradient_at(self, x: Vector, mean_over: Group | None, again: bool, plus: Plus | None) -> GradientRequest:
        return GradientRequest(x, lambda: self._gradient(x, mean_over, again, plus))

    def _gradient(self, x: Vector, mean_over: Group | None, again: bool, plus: Plus | None) -> Vector:
        if plus and self.post is not None and self.mesh.per_worker > 1:
            raise RunFailedError("an asynchronous method's gradient(x, plus=...) needs algorithm.worker=gpu")
        slot, draw = self.last_batch() if again else self.next_batch()
        number = draw if self.batch_queue is None else draw * self.size + slot
        self._order_followers(number, x)
        if plus is None:
            return self._gradient_of(x, number, mean_over)
        with self.problem.adding(plus):
            return self._gradient_of(x, number, mean_over)

    def _gradient_of(self, x: Vector, number: int, mean_over: Group | None) -> Vector:
        started_s, start = 0.0 if self.modelled is None else self.clock.now(), self.clock.mark()
        batch = self.batches(number)
        self.clock.count_data(self.breakdown, start)
        is_flat = self.in_place is None and not self.steps_in_pieces
        afterwards = None  # DDP needs a process group
        if mean_over and is_flat and not (isinstance(self.transport, ElasticTransport) or self.mesh.keeps(mean_over)):
            afterwards, mean_over = mean_over, None
        reducer = self._reducer_for(mean_over)
        if self._saved_reducer is not None:
            if self._saved_reducer == _ranks_of(mean_over):
                self._discard_gradient(x, batch, reducer)
            self._saved_reducer = None
        over = mean_over if isinstance(reducer, DistributedDataParallel) else None  # the transport counts its own
        draw, slot = (number, self.rank) if self.batch_queue is None else divmod(number, self.size)
        if self.modelled is not None:
            beside = None if over is None else self.mesh.across(over)
            timed = self.gradients if self.batch_queue is not None else draw
            self.modelled.begin(timed, started_s, reducer, beside, self.share)
        key = slot, self.mesh.local_rank, draw
        if is_flat:
            self.loss, g = self.problem.gradient(x, batch, key, reducer, self._note_reduced)
        else:
            self.loss = self.problem.backward(x, batch, key, reducer, self._note_reduced)
            g = cast("Vector", self.problem.take_gradient()) if self.in_place is None else IN_THE_MODEL
        if self.modelled is not None:
            self.breakdown.wait_s += self.modelled.end()
        if afterwards is not None:
            g = drive(self.transport.mean(g, afterwards))
        self.measure((p.grad for p in self.problem.parameters if p.grad is not None) if g is IN_THE_MODEL else g)
        if reducer is not None:
            ranks = self.mesh.per_worker * (1 if over is None else len(over.ranks))
            sent = [x, *(self.wire.padding([x]) if over is not None else ())]
            self.breakdown.count_sent(sum(all_reduce_bytes(part.nbytes, ranks) for part in sent))
        return g

    def _discard_gradient(self, x: Vector, batch: tuple[Tensor, Tensor], reducer: Reducer) -> None:
        """Let a new DDP find the order of its buckets."""
        buffers = self.buffers()
        sent = self.breakdown.bytes_sent
        self.problem.backward(x, batch, (), reducer, self._note_reduced)
        self.set_buffers(buffers)
        self.breakdown.bytes_sent = sent

    def descend(self, x: Vector, g: Vector, prepared: bool = False) -> Vector:
        if self.in_place is not None and g is IN_THE_MODEL:
            return self.in_place.descend(x)
        if isinstance(g, Scattered):
            return step_in_pieces(self.optimizer, x, g)
        return super().descend(x, g, prepared)

    def descend_ahead(self, x: Vector, g: Vector) -> Vector:
        if isinstance(g, Scattered):
            return step_in_pieces(self.optimizer, x, g, forgets=True)
        return super().descend_ahead(x, g)

    def postpone(self, g: Vector) -> Handle[LateStep] | None:
        """Only a compression can read the gradient where it lies."""
        return super().postpone(g[:] if self.compression is None else g)

    def _note_backward_done(self, _: Tensor) -> None:
        self._backward_done = None if self._reducer is None else self.clock.mark()

    def _note_reduced(self) -> None:
        """Count the time that DDP took after the backward pass as waiting, because nothing overlapped it."""
        if self._reducer is not None and isinstance(self._reducer[1], SurvivingDDP):
            self._reducer[1].buckets.end()
        if self.modelled is not None:
            self.modelled.reduced()
        if self._backward_done is not None:
            self.clock.count_wait(self.breakdown, self._backward_done)
            self._backward_done = None

    def _reducer_for(self, group: Group | None) -> Reducer | None:
        """Return torch's DDP for the processes whose gradients are averaged, or None for a single process.

        Only one may exist at a time, because each hooks into the backward pass. Changing the group builds a new one.
        """
        if self.mesh.per_worker == 1 and (group is None or len(group.ranks) == 1):
            self._reducer = None
            return None
        if self._reducer is None or self._reducer[0] != group:
            self._reducer = None  # frees the old hooks before the new ones are added
            self._reducer = (group, self._make_reducer(group))
        return self._reducer[1]

    def _make_reducer(self, group: Group | None) -> Reducer:
        if not self._has_hook:  # the first parameter's gradient is the last that the backward pass computes
            self.problem.parameters[0].register_hook(self._note_backward_done)
            self._has_hook = True
        if group is None:
            processes = self.mesh.inside
        elif isinstance(self.transport, ElasticTransport):
            return SurvivingDDP(self.problem.forward, SurvivingBuckets(self.problem.parameters, self.transport, group))
        elif len(group.ranks) == self.mesh.workers:
            processes = self.mesh.training
        else:
            members = [w * self.mesh.per_worker + i for w in group.ranks for i in range(self.mesh.per_worker)]
            processes = self.mesh.group_of(members)
        return DistributedDataParallel(
            self.problem.forward, process_group=processes, gradient_as_bucket_view=True, init_sync=False, **OWN_BUFFERS
        )

    # -- the other processes of an asynchronous worker -------------------------------------------------------------

    def _order_followers(self, number: int, x: Vector | None = None) -> None:
        """Send this worker's other processes an order: a mini-batch number and x, or DONE or HOLD."""
        if self.post is not None and self.mesh.per_worker > 1 and not self.mesh.is_server:
            dist.broadcast(torch.tensor([number]), self.mesh.rank, group=self.mesh.orders)
            if x is not None:
                self.mesh.broadcast(x.to("cpu", copy=True), self.mesh.rank, self.mesh.inside)

    def follow(self) -> Iterator[bool]:
        """Carry out the orders of this worker's first process. Yield False after a gradient, and True for HOLD."""
        inside, source = self.mesh.inside, self.mesh.process_of(self.rank)
        number = torch.zeros(1, dtype=torch.int64)
        x = self.problem.initial().to("cpu")
        while True:
            dist.broadcast(number, source, group=self.mesh.orders)
            if (order := int(number)) == DONE:
                return
            if order != HOLD:
                x = self.mesh.broadcast(x, source, inside)
                self.step = order // (self.size if self.batch_queue is not None else 1) + 1
                self.optimizer.go_to(self.step - 1)  # so that the recorded learning rate is right
                self._gradient_of(x.to(self.problem.device), order, None)
            yield order == HOLD

    def release_followers(self) -> None:
        self._order_followers(DONE)

    def hold_followers(self) -> None:
        self._order_followers(HOLD)

    def close(self) -> None:
        super().close()
        self._reducer = None


def _ranks_of(group: Group | None) -> list[int]:
    return [] if group is None else [*group.ranks]
