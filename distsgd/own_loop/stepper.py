"""Drives a method from one of the user's gradients to the next.

A method is a coroutine that awaits gradients. It runs until it asks for the gradient at x. Then x goes into the model,
and the user's loop takes over. `step()` hands the gradient to the method, which runs until it asks again.

So between two calls the method has already begun its next step, and may have sent messages. A `Boundary` keeps its
state from just before that, for checkpoints and for the end of training.
"""

import contextlib
import warnings
from collections.abc import Generator, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol
from weakref import WeakSet

from torch import Tensor, nn

from distsgd.algorithms.compression.encoding import Memory
from distsgd.algorithms.worker import Vector
from distsgd.core.real.driver import drive
from distsgd.core.serialization import instances_in, state_of
from distsgd.core.torch_shortcuts import version
from distsgd.errors import LoopError
from distsgd.own_loop.data.shares import Shares
from distsgd.own_loop.diagnosis.nans import Cause, sum_of
from distsgd.own_loop.gradients.reduction import Reduction
from distsgd.own_loop.gradients.wrappers import Wrappers
from distsgd.own_loop.method import Method
from distsgd.own_loop.ranks.watch import NoWatch, Watch, log
from distsgd.own_loop.script.fingerprints import checksum, same_bits
from distsgd.own_loop.script.flat_model import local
from distsgd.own_loop.script.pickles import hiding_hooks
from distsgd.own_loop.storage.earlier_rule import continuing
from distsgd.own_loop.worker import Backward, LoopWorker

STEPPERS: WeakSet[Stepper] = WeakSet()
PLAIN = {int, float, bool, str, type(None)}


class Boundary(NamedTuple):
    """A method's state between two steps. It shares its vectors with the running method."""

    state: Any = None  # None: start from the model's parameters
    left_out: dict[str, Memory] | None = None
    steps: int = 0

    def equal_to(self, x: Vector) -> Vector:
        """Return the state's vector that equals x, or else x. So a checkpoint or a handover holds it only once."""
        vectors = reversed(instances_in(self.state, Tensor))  # the iterate comes after the anchor, which may equal it
        return next((each for each in vectors if each.device == x.device and same_bits(each, x)), x)


class Choosing(Protocol):
    """Replaces the method while it runs. `auto.chooser.Chooser` explains the calls."""

    has_scaler: bool

    @property
    def may_communicate(self) -> bool: ...
    def advance(self) -> None: ...
    def state(self) -> dict[str, Any]: ...
    def method_in(self, state: Mapping[str, Any]) -> Method: ...
    def restore(self, state: Mapping[str, Any]) -> None: ...


def _without_copying_vectors(value: Any, vectors: list[tuple[Tensor, int]]) -> Any:
    """Copy nested containers and dataclasses, and list the vectors in them with their versions."""
    if (kind := type(value)) in PLAIN:
        return value
    if hasattr(kind, "__dataclass_fields__"):
        fields, value = getattr(value, "__dict__", None) or state_of(value), object.__new__(kind)
        for name, each in fields.items():
            object.__setattr__(value, name, _without_copying_vectors(each, vectors))
    elif kind is list or kind is tuple:
        return kind([_without_copying_vectors(each, vectors) for each in value])
    elif isinstance(value, dict):
        value = value.copy()
        for key, each in value.items():
            value[key] = _without_copying_vectors(each, vectors)
    elif isinstance(value, Tensor):
        vectors.append((value, version(value)))
    return value


def _notice_loading(module: nn.Module, *_: object) -> None:
    """Note a call of `load_state_dict` on a model. This is not a method, because copies of the model copy its hooks."""
    for stepper in STEPPERS:
        if stepper.first_module is module and stepper.before_loading is None:
            stepper.before_loading, stepper.iterate = checksum(stepper.flat.read()), None


def _notice_saving(module: nn.Module, *_: object) -> None:
    for stepper in STEPPERS:
        if stepper.first_module is module and stepper.shows_own_model and not stepper.has_told_of_saving:
            stepper.has_told_of_saving = True
            log.warning(
                "distsgd: after step %d, model.state_dict() holds only the model of rank 0. To save the average of "
                "all workers, call optimizer.save(folder) on all ranks, or save inside `with optimizer.averaged():`",
                stepper.worker.step,
            )


class Stepper:
    def __init__(self, method: Method, worker: LoopWorker, wrappers: Sequence[Any]) -> None:
        self.method, self.worker, self.inner, self.flat = method, worker, worker.inner, worker.inner.flat
        layout = worker.mesh
        self.watch = NoWatch() if layout.watched is None else Watch(layout.watched, method.synchronous)
        self.watch.is_elastic = layout.is_elastic
        around = Wrappers(self.flat.parameters, layout.row, wrappers)
        self.reduction = Reduction(self.flat.parameters, layout, worker.wire, self.watch, around)
        self.turn: Any = contextlib.nullcontext() if worker.post is None else worker.post.turn.lock
        self.iterate: Vector | None = None  # the model that the method wants evaluated
        self.request: Backward | None = None
        self.chooser: Choosing | None = None
        self.shares = Shares(layout.worker, layout.sharers)
        self.is_closed, self.on_close = False, contextlib.ExitStack()
        self.before_loading: int | None = None  # the model's checksum, if weights were loaded since the last step
        self._requests: Generator[Backward] | None = None
        self._boundary: Boundary | None = Boundary()
        self._vectors: list[tuple[Tensor, int]] = []
        self._descents = self._sent = self._sent_early = 0
        self.exchanges = self.means = 0  # the worker's counts at the boundary
        self._has_warned = False
        self.has_told_of_saving = worker.mesh.rank != 0
        self.differing: set[str] = set()  # the entries of the `state_dict` that were reported to differ
        self._gradient_at = -1
        self._looked_at = -1, 0  # the last step whose weights were checked for NaN, and the bytes sent until then
        self.first_module = dict(self.flat.model.named_modules())[self.flat.layers[0].name.rpartition(".")[0]]
        self._hooks = [  # through the base class, because TorchScript's modules hide these methods
            nn.Module._register_load_state_dict_pre_hook(self.first_module, _notice_loading, with_module=True),
            nn.Module.register_state_dict_pre_hook(self.first_module, _notice_saving),
            self.flat.parameters[0].register_post_accumulate_grad_hook(self._on_last_gradient),
        ]
        self.on_close.enter_context(hiding_hooks(self.first_module))
        STEPPERS.add(self)

    @property
    def was_loaded(self) -> bool:
        """Whether the script has loaded other weights into the model since the last step."""
        return self.before_loading is not None and self.before_loading != checksum(self.flat.read())

    def keep_weights(self) -> None:
        """Make `finish()` end with the model's current weights, as if the script had loaded them."""
        self.before_loading, self.iterate = -1, None

    @property
    def shows_own_model(self) -> bool:
        """Whether the model may differ from that of other workers."""
        worker = self.worker
        has_met = worker.met_at == worker.step and (self.iterate is None or self.flat.shows(self.iterate))
        is_average = self.is_closed or worker.is_over or self.reduction.is_paused or has_met or worker.late.is_due
        return worker.size > 1 and not (is_average or self.method.shares_gradients or self.reduction.spans_all)

    @property
    def has_gradient(self) -> bool:
        """Whether this step has had a backward pass."""
        return self._gradient_at == self.worker.step or any(each.grad is not None for each in self.flat.parameters)

    def _on_last_gradient(self, parameter: Tensor) -> None:
        """The first parameter gets its gradient last, so a NaN anywhere in the backward pass tends to reach it."""
        total = None if parameter.grad is None else sum_of(local(parameter.grad))
        self._look_for_nans(total)
        self._gradient_at = self.worker.step
        if total is not None:
            self.worker.nans.look_at_gradient(self.worker.step + 1, total)

    def _look_for_nans(self, sign: Tensor | None = None) -> None:
        worker, (step, sent) = self.worker, self._looked_at
        if step != worker.step:
            self._looked_at = worker.step, worker.breakdown.bytes_sent
            is_alone = sent == worker.breakdown.bytes_sent and self.method.synchronous and len(worker.mesh.row) == 1
            worker.nans.look(worker.step, Cause.OWN_STEP if is_alone else Cause.OTHERS, sign)

    def report_nans(self) -> None:
        """Name the rank that had the first NaN. All processes must call this."""
        self._look_for_nans()
        self.worker.nans.read()
        self.worker.nans.report(self.worker.mesh.gather(self.worker.nans.onset))

    def prepare(self, boundary: Boundary) -> None:
        """Get ready for the next gradient. An asynchronous method waits for `step`, an elastic one until it joins."""
        if self.method.synchronous and not self.worker.mesh.is_elastic:
            self.start(boundary)
            if boundary.state is None and self.method.reuses_memory:  # `step` starts again, and a state may be loaded
                self.release()
        else:
            self._boundary, self.worker.step, self.before_loading = boundary, boundary.steps, None

    def release(self) -> None:
        """Stop the method and free its state. The model keeps its weights."""
        with self.watch, self.turn:
            self._abandon()
        worker, self._boundary, self._vectors = self.worker, Boundary(steps=self.worker.step), []
        worker.state = worker.resumed = self.iterate = self.request = None
        worker.error_feedback = {}

    def replace_method(self, method: Method, offload: bool) -> None:
        """Stop the method, and take another. Both must be synchronous, step in place and have no topology."""
        self.release()
        self.method = method
        self.worker.use_method(method, offload)

    def continue_training(self, description: str) -> None:
        """Take over the rule of the described training. The caller starts the method."""
        if (method := continuing(self.method, description)).description != self.method.description:
            self.replace_method(method, self.worker.offload)

    def _abandon(self) -> None:
        self.worker.late.drop()
        if self._requests is not None:
            self.worker.drain()
            self._requests.close()
            if self._boundary is not None:  # the abandoned messages are sent again, or not needed
                self.worker.breakdown.bytes_sent -= self._sent_early
        self._requests = None

    def start(self, boundary: Boundary) -> None:
        """Start the method from a state, and abandon the step that it has begun."""
        worker = self.worker
        with self.watch, self.turn:
            self._abandon()
            worker.state, worker.error_feedback, worker.step = boundary.state, boundary.left_out or {}, boundary.steps
            worker.resumed, worker.guessed_lr, self.iterate = boundary.state, None, None
            worker.saved = {"steps": boundary.steps} if boundary.steps else None
            self._mark_boundary()
            worker.dropped_a_mean = False
            self._requests = self._run()
            self._advance(adopts=self.method.reuses_memory)

    def step(self, is_empty: bool) -> None:
        """Give the method the model's gradients. In an empty step it still communicates, but has no gradient."""
        worker = self.worker
        if worker.step == 0 or self._requests is None:  # the script may have loaded other weights since `prepare`
            self.start(Boundary(steps=worker.step))
        if (request := self.request) is None:
            raise LoopError(f"{self.method.name} has stopped, after an earlier error or by itself")
        self._look_for_nans()
        self._boundary, self._vectors, self.iterate, self.request = None, [], None, None
        with self.watch, self.turn:
            worker.knows_lr, worker.memory.is_frozen = True, False
            worker.next_batch()
            self._check_lr()
            request.answer(self._gradient(is_empty))
            self._advance()

    def settle(self, stays_ahead: bool = False) -> None:
        """Wait for the gradient that a method has sent ahead, and take its true step. No other worker has to.

        If it `stays_ahead`, the next gradient is still computed at the provisional weights, if there are any yet.
        """
        worker = self.worker
        if self.request is None or worker.late.theta is None:
            return
        algorithm: Any = self.method.algorithm
        self.boundary("averaged()")
        loaded = self.flat.read().clone() if self.was_loaded else None
        stays_ahead &= hasattr(algorithm, "update_iterate") and not worker.late.waits and loaded is None
        worker.late.keep_edits()
        self._boundary = self.iterate = None
        self._vectors = []
        worker.memory.is_frozen = False
        with self.watch:
            drive((algorithm.update_iterate if stays_ahead else algorithm.settle)(worker, worker.state))
        self.start(Boundary(worker.state, worker.error_feedback, worker.step))
        self.iterate = algorithm.iterate(worker.state)
        worker.met_at = worker.step
        if loaded is not None:
            self.flat.write(loaded, with_loan=True)
            self.keep_weights()

    def _gradient(self, is_empty: bool) -> Vector:
        g = self.inner.gradient(self.reads_gradients, is_empty)
        if self.reads_gradients and len(self.reduction.together) == 1:  # the method may send it before any step
            self.worker.nans.look_at_gradient(self.worker.step, g)
        return g

    @property
    def reads_gradients(self) -> bool:
        return self.method.reads_gradients and not self.method.reuses_memory

    def _advance(self, adopts: bool = False) -> None:
        assert self._requests is not None
        self.request, self.before_loading = next(self._requests, None), None
        self._sent_early = self.worker.breakdown.bytes_sent - self._sent
        if self.request is not None:
            self.flat.show(self.request.x)
            if adopts:  # this frees x before the gradients' buckets are made
                self.flat.adopt(self.request.x)
            self.reduction.expect(self.request.mean_over)

    def _run(self) -> Generator[Backward]:
        """Run the method, and yield whenever it needs a gradient."""
        run = self.method.algorithm.run(self.worker)
        while True:
            try:
                yield from self._until_next_iterate(run.__anext__().__await__())
            except StopAsyncIteration:
                return
            self._mark_boundary()

    def _until_next_iterate(self, waits: Generator[Any, Any, Vector]) -> Iterator[Backward]:
        try:
            request = next(waits)
            while True:
                if isinstance(request, Backward) and request.is_open:
                    yield request
                request = waits.send(self.worker.wait_for(request))
        except StopIteration as stop:
            self.iterate = stop.value

    def _mark_boundary(self) -> None:
        self._vectors, self._descents, worker = [], self.inner.descents, self.worker
        worker.knows_lr, self._sent = False, worker.breakdown.bytes_sent
        worker.memory.is_frozen = not worker.is_over
        self.exchanges, self.means = worker.exchanges, worker.means
        state = worker.state if self.method.synchronous else None  # other workers change it at any time
        state, left_out = _without_copying_vectors((state, worker.error_feedback), self._vectors)
        self._boundary = Boundary(state, left_out, worker.step)

    def boundary(self, call: str) -> Boundary:
        """Return the state after the last step. `call` names the caller in errors."""
        name = self.method.name
        if self._boundary is None:
            raise LoopError(f"{call} was called in the middle of a step of {name}; call it after the step is complete")
        if self._descents != self.inner.descents or any(version(x) != then for x, then in self._vectors):
            raise LoopError(
                f"{call} cannot work, because {name} changes a vector in place or descends before it asks for its "
                "gradient; move that to the end of its step"
            )
        return self._boundary

    def _check_lr(self) -> None:
        guessed, self.worker.guessed_lr = self.worker.guessed_lr, None
        if guessed is not None and guessed != self.worker.last_lr and not self._has_warned:
            self._has_warned = True
            warnings.warn(
                f"{self.method.name} reads the next learning rate before your loop sets it, so it gets the previous "
                "one. A method should read worker.lr between gradient and descend, or use worker.last_lr",
                stacklevel=2,
            )

    def finish(self) -> None:
        """Let the method end as it does in `run-experiment`: complete its round, and merge all messages."""
        self.settle()
        boundary, self.worker.is_over = self.boundary("finish()"), True
        if self.method.synchronous or self._requests is None:
            last = None if self.iterate is None or self.flat.shows(self.iterate) else self.iterate
            self.start(boundary)
            self.iterate = last if self.iterate is None else self.iterate
        while self.request is not None:  # background tasks cannot start again, so complete the step instead
            self.step(is_empty=True)
        if self.iterate is not None and self.flat.is_loan(self.iterate):
            self.flat.show(self.iterate)  # or reading the model would undo it, for parameters outside of their slots
        self.worker.step = boundary.steps
        self._mark_boundary()

    def close(self, drain: bool = True) -> None:
        """Remove all hooks and threads."""
        if self.is_closed:
            return
        self.is_closed = True
        for hook in self._hooks:
            hook.remove()
        self.reduction.close()
        self.worker.late.clipping.end()
        if self.worker.mesh.is_elastic:
            self.worker.close()
        elif drain and (self.method.synchronous or self.worker.is_over):
            with contextlib.suppress(RuntimeError, ValueError):  # the other processes or the groups may be gone
                self.worker.drain()
                self.worker.close()
        self.on_close.close()
        self.watch.close(tell_others=not self.worker.is_over)
