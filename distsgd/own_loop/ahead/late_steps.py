"""`LateSteps`: the worker's `postpone`, `descend_late` and `descend_ahead`, with the user's optimizers."""

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, cast

import torch
from torch import Tensor

from distsgd.algorithms.compression.pieces import Readable
from distsgd.algorithms.worker import Handle, LateStep, Vector
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.handles import Composed, then
from distsgd.core.optimizer_state import rates_of, using_rates
from distsgd.core.real.driver import Request
from distsgd.core.real.worker import RealWorker
from distsgd.core.torch_shortcuts import count_as_stepped, shares_memory
from distsgd.errors import require
from distsgd.own_loop.ahead.clipping import Clip, Clipping
from distsgd.own_loop.ahead.habits import Habits
from distsgd.own_loop.ahead.header import Header, as_bits, late_step
from distsgd.own_loop.ahead.provisional import Provisional, only_gradients
from distsgd.own_loop.script.flat_model import is_sharded, local, reshard
from distsgd.own_loop.script.inner import Inner


class Notes(Protocol):
    """Numbers that travel with each gradient. `split_batch/lockstep/notes.py` explains the calls."""

    def write(self, gradient: Readable) -> list[float]: ...
    def read(self, step: int, rows: dict[int, list[float]]) -> None: ...


def has_plain_state(inner: Inner) -> bool:
    """A copy of bitsandbytes' paged state is in the host's memory, and torchao's state has no copy."""
    return not any(
        getattr(each, "is_paged", False) or "torchao" in str(type(each).__mro__) for each in inner.optimizers
    )


class LateSteps:
    """All processes of a worker call each method together. They use the gradient where the script has left it.

    A loop that announces its steps `waits` with each provisional step until the next one begins. So the script sees
    only true weights between its steps.
    """

    def __init__(self, worker: RealWorker, inner: Inner) -> None:
        self.worker = worker
        self.inner = inner
        self.flat = inner.flat
        self.clipping = Clipping(inner.flat.parameters)
        self.habits = Habits(inner.flat)
        self.notes: Notes | None = None
        self.tokens: float | None = None  # in this worker's next gradient. They weigh it better than its quota
        self.waits = False
        self._clip = Clip()  # of this step
        self._due: Provisional | None = None
        self._algorithm: Any = None
        self._common = {*inner.flat.parameters}

    def use(self, algorithm: Any) -> None:
        """Take the method that steps ahead from now on, or None."""
        self._algorithm = algorithm
        if algorithm is None:
            self.clipping.end()
        else:
            problem = "cannot copy the state of a paged or quantized optimizer for its provisional steps"
            require(has_plain_state(self.inner), "method", "step_ahead", problem, "use allreduce, or another optimizer")
            self.clipping.begin()

    @property
    def theta(self) -> Vector | None:
        """The true weights, if the method's own are provisional."""
        state = self.worker.state
        if self._algorithm is None or state is None:
            return None
        theta: Vector = self._algorithm.iterate(state)
        return None if theta is self._algorithm.mass(state) else theta

    def true_weights(self) -> Vector:
        """Return the model's weights, unless they are provisional."""
        theta = self.theta
        return self.flat.read() if theta is None or self.is_due else self.worker.memory.on_device(theta)

    def begin_step(self) -> None:
        """Show the weights at which the coming gradient is computed, if the model has had the true ones so far."""
        self.clipping.forget()
        self.keep_edits()
        self._catch_up()

    def keep_edits(self) -> None:
        """The script may have changed the true weights in any step, also in one that `Habits` does not watch."""
        if self.is_due and (theta := self.theta) is not None:
            theta.data.copy_(self.flat.read())

    @property
    def is_due(self) -> bool:
        """Whether a provisional step waits for `begin_step`."""
        return self._due is not None

    def postpone(self, start: Callable[[Readable], Handle[Vector]]) -> Handle[LateStep] | None:
        """`start` begins the mean of a vector."""
        worker = self.worker
        is_empty = self.inner.is_empty
        self.habits.check_weights()
        used = [not is_empty and each.grad is not None for each in self.flat.parameters]
        self._clip = self.clipping.take(is_empty)
        if len({*worker.absent, worker.rank}) == worker.size:
            self._go_on_alone()
            return None
        gradient = self._gradient(used)
        weight = 0.0 if is_empty else self.tokens or worker.quota or 1.0
        notes = self.notes.write(gradient) if self.notes else []
        header = Header(weight, self._clip.longest, rates_of(self.inner.groups), as_bits(used), notes)
        mean = start(_Weighted(gradient, weight))
        return Composed(partial(_arrival, mean, _gather(worker, header.row), header, worker.step, len(used)))

    def _go_on_alone(self) -> None:
        worker = self.worker
        self._clip.apply(self.flat.parameters)
        if isinstance(worker.transport, ElasticTransport):
            worker.transport.has_synchronized = True
        if self.notes:
            self.notes.read(worker.step, {worker.rank: []})

    def _gradient(self, used: list[bool]) -> Readable:
        """A worker whose gradient would ruin the others leaves here."""
        flat = self.flat
        worker = self.worker
        before = [each.grad for each in flat.parameters]
        gradient = flat.scattered_gradient() if any(used) else None
        for parameter, earlier, is_used in zip(flat.parameters, before, used, strict=True):
            parameter.grad = parameter.grad if is_used else earlier
        if isinstance(worker.transport, ElasticTransport):
            tensors = gradient.tensors if gradient is not None else []
            weights = map(local, flat.parameters)
            check = worker.transport.guard.check_gradient
            worker.wire.timed(lambda: check("whole", tensors, worker.step, worker.everyone.ranks, weights))
        return flat.home.new_zeros(()).expand(len(flat.home)) if gradient is None else gradient

    def descend_late(self, x: Vector, step: LateStep) -> Vector:
        flat = self.flat
        self.drop()
        if self.notes:
            self.notes.read(step.terms["step"], step.terms["notes"])
        self.inner.show_for_step(x)
        if step.g is not None:
            g = step.g.to(flat.device)
            step.g = None  # its handle may live on
            gradients: list[Tensor | None] = [*flat.as_gradients(g, copy=shares_memory(g))]
            for place in step.terms["unused"]:
                gradients[place] = None
            own = dict(zip(flat.parameters, gradients, strict=True))
            with only_gradients(self.inner, own), using_rates(self.inner.groups, step.rates):
                Clip(step.terms["longest"]).apply(flat.parameters)
                self.inner.step()
        return flat.lend()

    def descend_ahead(self, x: Vector) -> Vector:
        inner = self.inner
        inner.show_for_step(x)
        for optimizer in inner.optimizers:
            count_as_stepped(optimizer)
        if not inner.is_empty:
            self._step_private_parameters()
            gradients = [each.grad for each in self.flat.parameters]
            if self.waits and self.habits.clears_in_place:
                gradients = [None if each is None else each.clone() for each in gradients]
            self._due = Provisional(gradients, rates_of(inner.groups), self._clip)
            self.habits.begin(gradients if self.waits else ())
        if not self.waits:
            self._catch_up()
        return self.flat.lend()

    def _catch_up(self) -> None:
        """Take the provisional step, if one is due."""
        if (due := self._due) is None:
            return
        self._due = None
        self.habits.check_weights()
        if is_sharded(self.flat.parameters[0]):
            reshard(self.flat.model)
        if self.habits.are_intact(due.gradients):
            due.take(self.inner)
        self.habits.note_weights()

    def drop(self) -> None:
        """Forget a provisional step that is due, because the model gets other weights."""
        self._due = None
        self.habits.forget_weights()

    def _step_private_parameters(self) -> None:
        """Those that each worker keeps to itself take their step at once."""
        given = (each for group in self.inner.groups for each in group["params"])
        if private := {each: each.grad for each in given if each.grad is not None and each not in self._common}:
            with only_gradients(self.inner, cast("dict[Tensor, Tensor | None]", private)):
                self.inner.step()


class _Weighted:
    """A gradient times a number, to be read in pieces."""

    def __init__(self, gradient: Readable, weight: float) -> None:
        self.gradient = gradient
        self.weight = weight
        self.device = gradient.device
        self.dtype = torch.float32 if gradient.dtype == torch.float16 else gradient.dtype

    def __len__(self) -> int:
        return len(self.gradient)

    def __getitem__(self, place: slice) -> Tensor:
        return self.gradient[place].to(self.dtype) * self.weight


async def _arrival(mean: Handle[Vector], rows: Handle[Any], own: Header, step: int, parameters: int) -> LateStep:
    g = await mean
    return late_step(g, {rank: own.with_row(row) for rank, row in (await rows).items()}, step, parameters)


def _gather(worker: RealWorker, row: list[float]) -> Handle[Any]:
    """Start sending numbers to all workers. They never go through a GPU."""
    if not isinstance(transport := worker.transport, ElasticTransport):
        return worker.gather(tuple(row), worker.everyone)
    started = transport.start_sum(torch.tensor(row, dtype=torch.float64, device="cpu"), "gather")

    def of_common(rows: dict[int, Tensor]) -> dict[int, list[float]]:
        return {rank: rows[rank].tolist() for rank in transport.local.common(rows, worker.everyone.ranks)}

    return then(Request(lambda: worker.wire.timed(started.wait)), lambda result: of_common(result.rows()))
