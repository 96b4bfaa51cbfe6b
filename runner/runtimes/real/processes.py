"""The worker on real processes: one process per GPU, or per worker on a CPU.

If a worker has several processes, each runs the algorithm on the same iterates. Their gradients are averaged. Each
process sends its share of every message, and the receivers put the shares together inside their node.
In an `asynchronous` run, only a worker's first process runs the algorithm. The others follow it and compute gradients.
"""

import inspect
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Generator, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel

from distsgd.algorithms.topology import Graph
from distsgd.algorithms.worker import Group, Layer, Payload, Vector
from distsgd.core.accounting import all_reduce_bytes
from distsgd.core.clock import TrainingClock
from distsgd.core.member import BatchQueue, Member, Saved
from distsgd.core.real.driver import Request, drive
from distsgd.core.real.exchange import Exchange, wait_for
from distsgd.core.real.mesh import Mesh, new_group
from distsgd.core.real.messages import Letters, Post, Receipt
from distsgd.core.real.wire import Wire
from distsgd.core.suspension import SUSPENSIONS
from distsgd.core.torch_shortcuts import version
from distsgd.core.vectors import refuse_changed
from distsgd.runner.layered import placed
from distsgd.runner.optimizer import LocalOptimizer
from distsgd.runner.problem import Problem
from distsgd.runner.runtimes.real.in_place import IN_THE_MODEL, InPlaceSteps
from distsgd.runner.runtimes.real.modelled import Modelled

Batches = Callable[[int], tuple[Tensor, Tensor]]

# Each worker keeps its own BatchNorm buffers. Torch 2.15 renamed this switch and warns about the old name.
_ddp_settings = inspect.signature(DistributedDataParallel).parameters
OWN_BUFFERS: dict[str, Any] = {
    "forward_sync_buffers" if "forward_sync_buffers" in _ddp_settings else "broadcast_buffers": False
}

DONE, HOLD = -1, -2  # orders to followers: training is over; stop for a checkpoint
MOST_UNSENT = 4  # a worker that is more exchanges ahead of a receiver waits for it


class GradientRequest(Request[Vector]):
    """A gradient at x, computed when it is awaited."""

    def __init__(self, x: Vector, compute: Callable[[], Vector]) -> None:
        super().__init__(compute)
        self.x, self.version = x, version(x)

    def __await__(self) -> Generator[Request[Vector], Vector, Vector]:
        if self._wait is not None:
            refuse_changed(self.x, self.version)
        return (yield self)


class MeanRequest(Request[Vector]):
    """The mean of a vector over a group. The all-reduce starts at once."""

    def __init__(self, worker: "ProcessWorker", x: Vector, group: Group) -> None:
        wire, workers, length, device = worker.wire, len(group.ranks), x.numel(), x.device
        share = wire.copied_share(x)
        wire.sit_out_pause()
        parts = [share, *wire.padding([share])]
        under_way = [dist.all_reduce(part, group=worker.mesh.across(group), async_op=True) for part in parts]
        works = [work for work in under_way if work is not None]
        worker.breakdown.bytes_sent += sum(all_reduce_bytes(part.nbytes, workers) for part in parts)

        def mean() -> Vector:  # must not refer to `self`, so that __del__ runs as soon as the handle is dropped
            wait_for(works)
            share.div_(workers)
            return wire.gathered(share, length).to(device)

        super().__init__(lambda: wire.timed(mean))
        self.worker, self.works, self.is_awaited = worker, works, False

    @property
    def arrived(self) -> bool:
        return self._wait is None or self.worker.wire.agreed(all(work.is_completed() for work in self.works))

    def __await__(self) -> Generator[Request[Vector], Vector, Vector]:
        self.is_awaited = True
        return (yield self)

    def __del__(self) -> None:
        self.worker.dropped_a_mean |= not self.is_awaited


class ProcessWorker(Member):
    """A worker or server on this process.

    `claims` is the queue of mini-batches, if the workers share one. `batches` returns the mini-batch with a given
    number, and must always return the same one for that number.
    """

    clock: TrainingClock
    optimizer: LocalOptimizer
    counters = ("draw", "exchanges")

    def __init__(
        self,
        mesh: Mesh,
        problem: Problem,
        batches: Batches,
        draws: int,
        optimizer: LocalOptimizer,
        graph: Graph | None,
        clock: TrainingClock,
        *,
        per_node: int = 1,
        per_epoch: int,
        seed: int,
        claims: BatchQueue | None = None,
        asynchronous: bool = False,
        timeout_s: float = 1800.0,
        modelled: Modelled | None = None,
    ) -> None:
        everyone = Group(tuple(range(mesh.workers)))
        super().__init__(
            mesh.worker, everyone, per_node, mesh.servers, per_epoch, draws, seed, graph, optimizer, claims, clock
        )
        self.mesh, self.problem, self.batches = mesh, problem, batches
        self.wire, self.modelled = Wire(mesh, clock, self.breakdown, modelled), modelled
        has_post = asynchronous and mesh.local_rank == 0
        self.post = Post(self, self.wire, problem.dtype, problem.device, timeout_s) if has_post else None
        self.leads = has_post and mesh.per_worker > 1 and not mesh.is_server
        self.is_over = False  # set to end training early
        self.outbox: deque[list[dist.Work]] = deque()
        self.loss = torch.zeros(())
        self._reducer: tuple[Group | None, DistributedDataParallel] | None = None
        self._backward_done: Any = None  # the clock's mark at the end of the backward pass
        self._has_hook = False
        self.in_place: InPlaceSteps | None = None

    @cached_property
    def layers(self) -> Sequence[Layer]:
        return placed(self.problem.layers)

    @property
    def last_loss(self) -> float:
        if self.mesh.inside is None:
            return float(self.loss)
        mine = self.loss.detach().cpu()
        losses = [torch.empty_like(mine) for _ in range(self.mesh.inside.size())]
        dist.all_gather(losses, mine, group=self.mesh.inside)
        return float(torch.stack(losses).mean())

    def initial(self) -> Vector:
        return self.own_part(self.problem.initial())

    def save(self) -> Saved:
        # DDP sums its first gradient in a different order. A resumed run has a new DDP, so this run needs one too.
        self._reducer = None
        waited_s = self.breakdown.wait_s
        saved = super().save()  # waits for pending handles, which must not count as waiting time
        self.clock.now()
        saved["split"]["wait_s"] = self.breakdown.wait_s = waited_s
        return saved

    def buffers(self) -> list[dict[str, Tensor]]:
        return [{name: buffer.clone() for name, buffer in self.problem.buffers().items()}]

    def set_buffers(self, buffers: list[dict[str, Tensor]]) -> None:
        for name, buffer in self.problem.buffers().items():
            buffer.copy_(buffers[0][name])

    def has_work(self) -> Request[bool]:
        return Request(
            lambda: not self.is_over and (self.step < self.draws if self.batch_queue is None else self.reserve_batch())
        )

    def meet(self, there: Group) -> None:
        self.mesh.part(there)

    def come_back(self) -> None:
        super().come_back()
        self._reducer = None  # the others have made a new one meanwhile
        if self.in_place is not None:
            self.in_place.look_again()

    # -- computing -------------------------------------------------------------------------------------------------

    def gradient_at(self, x: Vector, mean_over: Group | None) -> GradientRequest:
        return GradientRequest(x, lambda: self._gradient(x, mean_over))

    def _gradient(self, x: Vector, mean_over: Group | None) -> Vector:
        slot, draw = self.next_batch()
        number = draw if self.batch_queue is None else draw * self.size + slot
        self._order_followers(number, x)
        return self._gradient_of(x, number, mean_over)

    def _gradient_of(self, x: Vector, number: int, mean_over: Group | None) -> Vector:
        started_s, start = 0.0 if self.modelled is None else self.clock.now(), self.clock.mark()
        batch = self.batches(number)
        self.clock.count_data(self.breakdown, start)
        reducer = self._reducer_for(mean_over)
        draw, slot = (number, self.rank) if self.batch_queue is None else divmod(number, self.size)
        if self.modelled is not None:
            beside = None if mean_over is None or reducer is None else self.mesh.across(mean_over)
            self.modelled.begin(self.gradients if self.batch_queue is not None else draw, started_s, reducer, beside)
        key = slot, self.mesh.local_rank, draw
        if self.in_place is None:
            self.loss, g = self.problem.gradient(x, batch, key, reducer, self._note_reduced)
        else:
            self.loss, g = self.problem.backward(x, batch, key, reducer, self._note_reduced), IN_THE_MODEL
        if self.modelled is not None:
            self.breakdown.wait_s += self.modelled.end()
        if reducer is not None:
            ranks = self.mesh.per_worker * (1 if mean_over is None else len(mean_over.ranks))
            sent = [x, *(self.wire.padding([x]) if mean_over is not None else ())]
            self.breakdown.count_sent(sum(all_reduce_bytes(part.nbytes, ranks) for part in sent))
        return g

    def descend(self, x: Vector, g: Vector, prepared: bool = False) -> Vector:
        if self.in_place is not None and g is IN_THE_MODEL:
            return self.in_place.descend(x)
        return super().descend(x, g, prepared)

    def _note_backward_done(self, _: Tensor) -> None:
        self._backward_done = None if self._reducer is None else self.clock.mark()

    def _note_reduced(self) -> None:
        """Count the time that DDP took after the backward pass as waiting, because nothing overlapped it."""
        if self.modelled is not None:
            self.modelled.reduced()
        if self._backward_done is not None:
            self.clock.count_wait(self.breakdown, self._backward_done)
            self._backward_done = None

    def _reducer_for(self, group: Group | None) -> DistributedDataParallel | None:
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

    def _make_reducer(self, group: Group | None) -> DistributedDataParallel:
        if group is None:
            processes = self.mesh.inside
        elif len(group.ranks) == self.mesh.workers:
            processes = self.mesh.training
        else:
            members = [w * self.mesh.per_worker + lane for w in group.ranks for lane in range(self.mesh.per_worker)]
            processes = self.mesh.groups.get(tuple(members)) or new_group(members)
        reducer = DistributedDataParallel(
            self.problem.forward, process_group=processes, gradient_as_bucket_view=True, init_sync=False, **OWN_BUFFERS
        )
        if not self._has_hook:  # the first parameter's gradient is the last that the backward pass computes
            self.problem.parameters[0].register_hook(self._note_backward_done)
            self._has_hook = True
        return reducer

    # -- communicating ---------------------------------------------------------------------------------------------

    def exchange(
        self, outgoing: Mapping[int, Payload], incoming: Collection[int], like: Payload | None = None
    ) -> Exchange:
        self.exchanges += 1
        SUSPENSIONS.make_known()
        self.wire.sit_out_pause()
        exchange = Exchange(self.wire, outgoing, incoming, like, self.exchanges)
        self.outbox.append(exchange.sends)
        if len(self.outbox) > MOST_UNSENT:
            self.wire.timed(lambda: wait_for(self.outbox.popleft()))
        return exchange

    def mean_of(self, x: Vector, group: Group) -> MeanRequest:
        return MeanRequest(self, x, group)

    # -- asynchronous messages -------------------------------------------------------------------------------------

    def send(self, to: int, channel: str, payload: Payload) -> None:
        self._posted.send(to, channel, payload)

    def receive(self, source: int, channel: str, like: Payload) -> Receipt:
        return Receipt(self._posted, source, channel)

    def messages(self, channel: str, like: Payload) -> Letters:
        return Letters(self._posted, channel)

    def beside(self, task: Coroutine[Any, Any, None]) -> None:
        post, self.has_side_tasks = self._posted, True

        def run() -> None:
            with post.turn.lock:
                drive(task, post.turn)

        post.run_beside(run)

    def leave(self) -> Request[None]:
        return Request(lambda: self.wire.timed(self._posted.leave))

    @property
    def _posted(self) -> Post:
        assert self.post is not None, "an algorithm that uses send or receive must set synchronous = False"
        return self.post

    def _order_followers(self, number: int, x: Vector | None = None) -> None:
        """Send this worker's other processes an order: a mini-batch number and x, or DONE or HOLD."""
        if self.leads:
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
        if self.post is not None:
            self.post.close()
        while self.outbox:
            wait_for(self.outbox.popleft())
        self.wire.watcher.shutdown()
        self._reducer = None
