"""The `Worker` that stands for all workers of several runs. It has no clock, and writes a trace for one instead."""

import random
from collections import Counter
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NoReturn, TypeVar

import torch
from torch import Tensor

from distsgd.algorithms.topology import Graph, Mixing
from distsgd.algorithms.worker import Group, LateStep, Payload, Plus
from distsgd.core.federated.roster import Roster
from distsgd.core.handles import Ready
from distsgd.core.layers import placed
from distsgd.core.member import GRADIENTS, NO_BATCH_YET, Client, checked_plus
from distsgd.core.seeds import stream_seed
from distsgd.core.torch_shortcuts import version
from distsgd.core.vectors import refuse_changed
from distsgd.runner.runtimes.metrics import GRADIENT_NORM, Values, checked
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.gradients.backend import Backend
from distsgd.runner.simulator.memory import most_message_bytes
from distsgd.runner.simulator.stacked.chunks import Measured
from distsgd.runner.simulator.stacked.compression import Compressor, joined
from distsgd.runner.simulator.stacked.mixing import Gossip
from distsgd.runner.simulator.stacked.rows import NotStackableError, matrices, on_matrices, vectors
from distsgd.runner.simulator.stacked.run_state import RunState
from distsgd.runner.simulator.stacked.steps import Deferred, Steps
from distsgd.runner.simulator.stacked.trace import Trace, layout_of

S = TypeVar("S")


def rate_of(config: Config) -> object:
    return config.optimizer["lr"], config.optimizer.get("reference_lr")


def seed_of(config: Config) -> object:
    return config.seed


class DifferentRunsError(NotStackableError):
    """The method reads a setting in which the runs differ. Those with the same `setting(config)` can be stacked."""

    def __init__(self, setting: Callable[[Config], object]) -> None:
        self.setting = setting


@dataclass(eq=False)
class Started:
    """A handle. Awaiting it asks the driver for `StackedWorker.finish`. It is plain data, to fit in a checkpoint."""

    number: int | None  # in the trace; None once it was awaited
    kind: str
    terms: tuple[Any, ...]

    def __await__(self) -> Generator[Any, Any, Any]:
        return (yield self)

    async def onto(self, y: Tensor) -> Any:
        self.kind, self.terms = "onto", (*self.terms, y)
        return await self

    @property
    def arrived(self) -> NoReturn:
        raise NotStackableError("the method asks whether a message has arrived")


@dataclass(frozen=True)
class Adjacent:
    """Each worker's group of adjacent ranks. It has no `ranks`, because they differ between the workers."""

    size: int


@dataclass
class Plan:
    """What all runs of a stack share."""

    per_node: int
    per_epoch: int
    draws: int
    graph: Graph | None
    backend: Backend | None
    in_place: bool
    defers: bool  # the method passes each gradient straight to `descend`
    is_measured: Measured


class StackedWorker:
    """Row r n + i of its matrices is worker i of run r. Whatever it lacks, such as `rank`, needs the event engine."""

    reuses_memory = False
    absent = servers = ()
    quota = None

    def __init__(self, run_states: Sequence[RunState], plan: Plan, trace: Trace) -> None:
        self.run_states, self.plan, self.trace = run_states, plan, trace
        self.size = run_states[0].config.workers
        self.rows, self.everyone = self.size * len(run_states), Group(tuple(range(self.size)))
        self.steps = Steps(run_states, plan.backend, plan.in_place, plan.is_measured)
        self._optimizers = [optimizer for each in run_states for optimizer in each.optimizers]
        self.layers = placed(run_states[0].replicas.problem.layers)
        self._compressors = [each.compressor for each in run_states if each.compressor]
        self.needs_since = bool(self._compressors)
        self.progress, self.rate_taken = 0, 0.0
        self.staleness = Counter[int]()  # of one worker
        self.recorded: Values = {}
        self.state: Any = None
        self.resumes = False
        self._deferred: Deferred | None = None
        self._read_later: dict[int, list[tuple[Tensor, int]]] = {}  # by handle: the matrices that must not change
        self._differ = {each for each in (rate_of, seed_of) if len({each(one.config) for one in run_states}) > 1}
        self._like = like = run_states[0].replicas.problem.x0.new_empty(self.rows)
        self._gossip = lru_cache(1000)(lambda number: Gossip(trace.mixings[number], like))

    def __getattr__(self, name: str) -> NoReturn:
        raise NotStackableError(f"the method uses worker.{name}")

    def _common(self, setting: Callable[[Config], object]) -> RunState:
        if setting in self._differ:
            raise DifferentRunsError(setting)
        return self.run_states[0]

    @property
    def graph(self) -> Graph:
        assert self.plan.graph is not None, "an algorithm that uses a graph must declare that in `topology`"
        return self.plan.graph

    @property
    def node(self) -> Adjacent:
        return Adjacent(self.plan.per_node)

    def adjacent(self, size: int) -> Adjacent:
        return Adjacent(size)

    @property
    def epoch(self) -> float:
        return self.progress / self.plan.per_epoch

    @property
    def lr(self) -> float:
        return self._common(rate_of).lr

    @property
    def last_lr(self) -> float:
        self._common(rate_of)
        return self.rate_taken

    @property
    def samples(self) -> Tensor:
        return self._of_clients(lambda each: each.samples, self._like)

    @property
    def weight(self) -> Tensor:
        return self._of_clients(lambda each: each.weight, self._like)

    @property
    def clients(self) -> int:
        if hosted := self.run_states[0].clients_at(0)[0].hosted:
            return hosted
        raise NotStackableError("the method asks for hosted clients")

    @property
    def client(self) -> Tensor:
        assert self.clients
        return self._of_clients(lambda each: [each.number], torch.empty(0, dtype=torch.int64, device="cpu"))

    def _of_clients(self, read: Callable[[Client], object], like: Tensor) -> Tensor:
        draw = max(0, self.progress - 1)
        values = [read(one) for each in self.run_states for one in each.clients_at(draw)]
        column: Tensor = vectors(torch.tensor(values, dtype=like.dtype).to(like.device, non_blocking=True))
        return column

    def random(self, purpose: str, *keys: int) -> random.Random:
        return random.Random(stream_seed(self._common(seed_of).config.seed, purpose, *keys))

    @on_matrices
    def initial(self) -> Tensor:
        return torch.stack(
            [each.replicas.problem.start_of(rank) for each in self.run_states for rank in range(self.size)]
        )

    def restore(self, state: S) -> S:
        self.state, self.resumes = self.state if self.resumes else state, False
        return self.state  # type: ignore[no-any-return]

    def has_work(self) -> Ready[bool]:
        return Ready(self.progress < self.plan.draws)

    def kept(self, x: Tensor, over: Tensor | None = None) -> Tensor:
        return x.clone()

    stored = kept

    def update(self, rule: Callable[..., Any], *vectors: Any) -> Any:
        return rule(*vectors)

    def record(self, **values: float | Tensor) -> None:
        self.recorded = {**self.recorded, **checked(values)}

    def noted(self) -> dict[str, list[float]]:
        """Return the recorded values and the gradient's norm, with a number for each row."""
        columns = {name: matrices(value, self.rows) for name, value in self.recorded.items()}
        if (norms := self.steps.norms()) is not None:
            columns[GRADIENT_NORM] = norms
        return {name: x.tolist() if isinstance(x, Tensor) else [x] * self.rows for name, x in columns.items()}

    def merged(self, age: int) -> None:
        self.staleness[age] += 1

    # -- handles ---------------------------------------------------------------------------------------------------

    def _start(self, call: tuple[Any, ...], kind: str, *terms: Any, reads: Sequence[Tensor] = ()) -> Started:
        handle = Started(number := self.trace.start(*call), kind, vectors(terms))
        self.trace.expect(number, handle)
        self._read_later[number] = [(x, version(x)) for x in reads]
        return handle

    def finish(self, handle: Started) -> Any:
        """Return the value of a handle."""
        if handle.number is not None:
            self.trace.awaited(handle.number)
            for x, seen in self._read_later.pop(handle.number, ()):
                refuse_changed(x, seen)
            handle.number = None
        call: tuple[Any, ...] = handle.kind, *matrices(handle.terms, self.rows)
        match call:
            case "gradient" | "again" as kind, x, size, *plus:
                value = vectors(self._gradient(x, size, kind == "again", plus))
            case "mix", x, number:
                mixed = self._gossip(number).mixed
                value = vectors(tuple(map(mixed, x)) if isinstance(x, tuple) else mixed(x))
            case "onto", x, number, y:
                value = vectors(self._gossip(number).change(x).add_(y))
            case "shares", x, w:
                value = {0: vectors((x, w))}
            case "step", g, rates:
                value = LateStep(vectors(g), rates)
            case _:
                return handle.terms[0]
        handle.kind, handle.terms = "value", (value,)
        return value

    def end_step(self) -> None:
        self._settle_gradient()
        self.trace.end_step()

    # -- gradients and steps ---------------------------------------------------------------------------------------

    @on_matrices
    def gradient(
        self, x: Tensor, mean_over: Group | None = None, *, again: bool = False, plus: Plus | None = None
    ) -> Started:
        size = None if mean_over is None else self._size_of(mean_over)
        kind = "again" if again else "gradient"
        return self._start((kind, size), kind, x, size, *checked_plus(plus) or (), reads=[x])

    def _gradient(self, x: Tensor, size: int | None, again: bool, plus: Sequence[Any]) -> Tensor | Deferred:
        self._settle_gradient()
        if not again:
            self._change_clients()
            for optimizer in self._optimizers:  # the method may not have called `descend` for the last mini-batch
                optimizer.go_to(self.progress)
            self.progress, self.rate_taken = self.progress + 1, self.run_states[0].lr
        elif self.progress:
            self._step_back()
        else:
            raise NotStackableError(NO_BATCH_YET)
        self._deferred = Deferred(x, self.progress - 1, version(x))
        if size is None and self.plan.defers and not plus:
            return self._deferred
        g = self.steps.gradient(self._deferred, plus)
        if size is None:
            return g
        if self.needs_since:
            mean = self._compressed(lambda own, rows: own.gradient(g[rows], size, self.progress))
        else:
            mean = _means(g, size)
        self.steps.measure(mean, self.progress)
        return mean

    def _change_clients(self) -> None:
        for run in self.run_states:
            if isinstance(roster := run.clients_at, Roster) and (number := roster.round_after(self.progress)):
                for optimizer in run.optimizers if roster.forgets else ():
                    optimizer.forget()
                if roster.passes_feedback and run.compressor:
                    run.compressor.change_clients(roster.drawn(number - 1), roster.drawn(number))

    def _settle_gradient(self) -> None:
        if self._deferred is not None and not self._deferred.is_used:  # its losses and BatchNorm's statistics count
            self.steps.gradient(self._deferred)
        self._deferred = None

    @on_matrices
    def descend(self, x: Tensor, g: Tensor | Deferred, prepared: bool = False) -> Tensor:
        self._step_back()
        return self.steps.descend(x, g, prepared)

    def _step_back(self) -> None:
        for optimizer in self._optimizers:
            optimizer.step_back()

    @on_matrices
    def prepared(self, x: Tensor, g: Tensor | Deferred, plain: bool = False) -> Tensor:
        return self.steps.prepared(x, g, plain)

    def forget(self) -> None:
        for optimizer in self._optimizers:
            optimizer.forget()

    @on_matrices
    def postpone(self, g: Tensor | Deferred) -> Started | None:
        if self.size == 1:
            return None
        call, mean = self._mean(self.steps.gradient(g), self.everyone, 0.0, GRADIENTS)
        return self._start(call, "step", mean, self._common(rate_of).optimizers[0].rates())

    @on_matrices
    def descend_late(self, x: Tensor, step: LateStep) -> Tensor:
        g = matrices(step.g, self.rows)
        return self.steps.moved(x, g, lambda optimizer, x, g: optimizer.descend_late(x, LateStep(g, step.rates)))

    @on_matrices
    def descend_ahead(self, x: Tensor, g: Tensor | Deferred) -> Tensor:
        return self.steps.moved(x, g, lambda optimizer, x, g: optimizer.descend_ahead(x, g))

    # -- means -----------------------------------------------------------------------------------------------------

    @on_matrices
    def all_reduce(self, x: Tensor, group: Group, since: Tensor | float | None = None, of: str = "") -> Started:
        call, mean = self._mean(x, group, since, of)
        return self._start(call, "value", mean)

    average = all_reduce

    @on_matrices
    def all_gather(self, payload: tuple[Tensor, ...]) -> Started:
        """A user's method gets one matrix for all workers, so what follows from that alone is computed once."""
        call = "all_gather", tuple(map(layout_of, payload))
        if self.run_states[0].config.code:
            self._common(seed_of)  # each run would need its own
            self._common(rate_of)
            handle = self._start(call, "value", None)
            handle.terms = ([x.clone() for x in payload],)
            return handle
        _check_size(sum(x.nbytes for x in payload) * self.size, self._like.device)
        every = [x.unflatten(0, (-1, self.size)).repeat_interleave(self.size, 0) for x in payload]
        return self._start(call, "value", every)

    def _mean(self, x: Tensor, group: Group, since: Any, of: str) -> tuple[tuple[Any, ...], Tensor]:
        size = self._size_of(group)
        call = "mean", layout_of(x), size, None if since is None else layout_of(since), of
        if not self.needs_since:
            return call, _means(x, size)

        def mean(compressor: Compressor, rows: slice) -> Tensor:
            return compressor.mean(
                x[rows], size, since[rows] if isinstance(since, Tensor) else since, of, self.progress
            )

        return call, self._compressed(mean)

    def _size_of(self, group: Group | Adjacent) -> int:
        if group != self.everyone and not (isinstance(group, Adjacent) and self.size % group.size == 0):
            raise NotStackableError("the method takes a mean over a group of its own")
        return group.size

    def _compressed(self, mean: Callable[[Compressor, slice], Tensor]) -> Tensor:
        rows = (slice(at, at + self.size) for at in range(0, self.rows, self.size))
        return joined([mean(each, own) for each, own in zip(self._compressors, rows, strict=True)])

    @on_matrices
    def unsent(self, like: Tensor, of: str = "") -> Tensor | None:
        every = [own for each in self._compressors if (own := each.unsent(like.shape[1], of)) is not None]
        return torch.cat(every) if every else None

    def with_unsent(self, x: Tensor, of: str = "") -> Tensor:
        return x if (unsent := self.unsent(x, of)) is None else x - unsent

    def gain(self, of: str = "") -> float:
        return next((float(each.compression.gain_for(self.size)) for each in self._compressors), 1.0)

    def backlog(self) -> int:
        return next((each.compression.backlog for each in self._compressors if self.size > 1), 0)

    # -- gossip ----------------------------------------------------------------------------------------------------

    @on_matrices
    def mix(self, x: Tensor | tuple[Tensor, ...], W: Mixing, in_turns: bool = False) -> Started:
        parts, number = x if isinstance(x, tuple) else (x,), self.trace.number_of(W)
        call = "mix", tuple(map(layout_of, parts)), number, in_turns
        return self._start(call, "mix", x, number, reads=parts)

    @on_matrices
    def mix_compressed(self, x: Tensor, W: Mixing, onto: Tensor) -> Started:
        number = self.trace.number_of(W)
        q = self._compressed(lambda own, rows: own.rounded(x[rows], self.progress)) if self.needs_since else x
        return self._start(("mix_compressed", layout_of(x), number), "value", (q, self._gossip(number).mixed(q) + onto))

    @on_matrices
    def push(self, x: Tensor, w: Any, P: Mixing) -> tuple[Tensor, Any, Started]:
        """The weight w stays a float while all workers have the same."""
        gossip = self._gossip(number := self.trace.number_of(P))
        own: Any = P.own[0]
        if gossip.is_uniform and not isinstance(w, Tensor):
            received = gossip.of_peers(x), w * (1 - own)
            x = x.mul_(own)
        else:
            own = gossip.own
            received = gossip.of_peers(x), gossip.of_peers(w * torch.ones_like(own))
            x = x.mul_(own[:, None])
        return x, w * own, self._start(("push", layout_of(x), number), "shares", *received)

    @on_matrices
    def swap(self, messages: Payload | list[Payload], W: Mixing, padded: bool = False) -> Started:
        gossip = self._gossip(number := self.trace.number_of(W))
        if not (padded or gossip.is_regular):
            raise NotStackableError("the workers swap messages with different numbers of neighbours")
        every = messages if isinstance(messages, list) else [messages] * gossip.ports
        columns = [
            [part * torch.ones_like(gossip.own) if type(part) is float else part for part in one] for one in every
        ]
        _check_size(sum(part.nbytes for one in columns for part in one) * 2, self._like.device)
        received = [*zip(*(gossip.swapped([*parts]) for parts in zip(*columns, strict=True)), strict=True)]
        layouts = tuple(layout_of(part) if part.dim() > 1 else 0.0 for part in columns[0])
        return self._start(("swap", layouts, number), "value", received)


def _check_size(nbytes: int, device: torch.device) -> None:
    if nbytes > most_message_bytes(device):
        raise NotStackableError(f"the messages of all workers would take {nbytes >> 20} MiB at once")


def _means(x: Tensor, size: int) -> Tensor:
    groups = x.reshape(len(x) // size, size, -1)
    return groups.mean(1, keepdim=True).expand_as(groups).contiguous().view(x.shape)
