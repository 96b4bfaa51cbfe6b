"""What the workers of both runtimes have in common: counting, random numbers by name, and the parts of a centre."""

from __future__ import annotations

import math
import random
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Protocol, TypeVar, cast

import torch

from distsgd.algorithms.compression.encoding import Compression, Encoding, Memory, Nothing
from distsgd.algorithms.topology import Graph
from distsgd.algorithms.worker import Group, Handle, Payload, Vector, Worker
from distsgd.runner.errors import RunFailedError
from distsgd.runner.machine.clock import Split
from distsgd.runner.names import PACKAGE
from distsgd.runner.optimizer import LocalOptimizer
from distsgd.runner.randomness import stream_seed
from distsgd.runner.runtimes.encoding import decode, encode
from distsgd.runner.runtimes.gradients import STAND_IN, StandIn
from distsgd.runner.runtimes.handles import Composed
from distsgd.runner.runtimes.vectors import as_it_is

S = TypeVar("S")
FEW = 2
"""Numbers of each worker, such as its speed: no part of an iterate."""
Saved = dict[str, Any]


class BatchQueue(Protocol):
    """Mini-batches that the workers take from one another: whoever is faster does more."""

    def take(self) -> int | None:
        """The number of the next one; None when all are taken."""


class Clock(Protocol):
    def now(self) -> float:
        """Seconds of training so far."""


class Member(ABC):
    """A worker or a server: see `algorithms.worker.Worker` for what an algorithm may ask.

    Args:
        everyone: all of the run's workers; shared by them, for it may be large.
        per_node: workers on each node.
        servers: of a parameter server; their ranks follow the workers'.
        per_epoch: mini-batches of a worker in an epoch.
        seed: of the run.
        graph: None for a method that uses none.
        claims: from which the workers take mini-batches, where they do not have equal shares.
    """

    clock: Clock
    draws: int
    """How many mini-batches it has in all."""

    counters: ClassVar[tuple[str, ...]] = ("draw",)
    """What is counted of this worker, by attribute."""

    def __init__(
        self,
        rank: int,
        everyone: Group,
        per_node: int,
        servers: int,
        per_epoch: int,
        seed: int,
        graph: Graph | None,
        claims: BatchQueue | None,
    ) -> None:
        self.rank, self.size, self.everyone = rank, len(everyone.ranks), everyone
        self.per_node, self.per_epoch, self.seed = per_node, per_epoch, seed
        self.is_server = rank >= self.size
        self.servers = tuple(range(self.size, self.size + servers))
        self.split = Split()
        self.draw = 0
        """How far training has got: mini-batches per worker. A server's is that of the furthest worker it heard of."""

        self._graph, self.claims = graph, claims
        self.claim: int | None = None
        self.gradients = 0  # of those claimed
        self.optimizer: LocalOptimizer | None = None
        self.state: Any = None
        self.saved: Saved | None = None
        self.has_company = False  # tasks beside
        self.has_forgotten = False  # to await a mean that it has asked for
        self.compression: Compression | None = None  # of what it sends: see `compress`
        self.awaits_later = False  # means of which changes travel
        self.is_trusted = True  # to have its means compressed, as it says that it does
        self.left_out: dict[str, Memory] = {}  # by compression, by what it is of
        self.is_away = False  # and what it holds counts for nothing: see `runner.runtimes.attendance`

    def restore(self, state: S) -> S:
        self.state = state if self.saved is None else decode(self.saved["state"])
        restored: S = self.state
        return restored

    def save(self) -> Saved:
        """All that this worker is between two steps, as tensors and plain containers."""
        counters = {name: getattr(self, name) for name in self.counters}
        optimizer = None if self.optimizer is None else self.optimizer.state_dict()
        return {
            "state": encode(self.state),
            "counters": counters,
            "optimizer": optimizer,
            "buffers": self.buffers(),
            "split": self.split.state(),
            "is_away": self.is_away,
        } | ({"left_out": {of: dict(memory) for of, memory in self.left_out.items()}} if self.left_out else {})

    def load(self, saved: Saved) -> None:
        """Take up from there; before the algorithm runs."""
        self.saved = saved
        for name, value in saved["counters"].items():
            setattr(self, name, value)
        if self.optimizer is not None:
            self.optimizer.load_state_dict(saved["optimizer"])
        self.set_buffers(saved["buffers"])
        self.split.load(saved["split"])
        self.left_out = saved.get("left_out", {})
        self.is_away = saved.get("is_away", False)

    @abstractmethod
    def buffers(self) -> list[dict[str, torch.Tensor]]:
        """Copies of the problem's buffers, one set for each GPU that this stands for."""

    @abstractmethod
    def set_buffers(self, buffers: list[dict[str, torch.Tensor]]) -> None:
        """Give it these."""

    @property
    def graph(self) -> Graph:
        assert self._graph is not None, "an algorithm that uses a graph declares so in `topology`"
        return self._graph

    @property
    def node(self) -> Group:
        first = self.rank // self.per_node * self.per_node
        return Group(tuple(range(first, first + self.per_node)))

    @property
    def progress(self) -> int:
        return self.draw

    @property
    def epoch(self) -> float:
        return self.draw / self.per_epoch

    def random(self, purpose: str, *keys: int) -> random.Random:
        return random.Random(stream_seed(self.seed, purpose, *keys))

    def has_claim(self) -> bool:
        """Whether there is a mini-batch for this worker among those that are shared."""
        if self.claim is None:
            assert self.claims is not None
            self.claim = self.claims.take()
        return self.claim is not None

    def next_batch(self) -> tuple[int, int]:
        """(slot, draw) of the mini-batch that is due: whose, were the shares equal, and which of those."""
        if self.claims is None:
            if self.optimizer is not None and not self.optimizer.has_stepped:
                self.move_schedule(self.draw)  # for a method that takes its steps itself, by `lr`
            self.draw += 1
            return self.rank, self.draw - 1
        assert self.claim is not None, "there is no work left, or has_work() was not asked"
        draw, slot = divmod(self.claim, self.size)
        self.claim, self.draw = None, draw + 1
        self.gradients += 1
        self.move_schedule(draw)
        return slot, draw

    def skip(self) -> None:
        self.next_batch()
        self.move_schedule(self.draw)

    @property
    def compute_s(self) -> float:
        return self.clock.now() - self.split.wait_s - self.split.data_s

    def hear(self, draw: int) -> None:
        """Hear how far another one is; a server's schedule moves so."""
        if self.is_server and draw > self.draw:
            self.draw = draw
            self.move_schedule(draw - 1)

    def move_schedule(self, step: int) -> None:
        if self.optimizer is not None:
            self.optimizer.go_to(step)

    def prepared(self, x: Vector, g: Vector, plain: bool = False) -> Vector:
        return g if self.optimizer is None else self.optimizer.prepared(x, g, plain)

    def descend(self, x: Vector, g: Vector, prepared: bool = False) -> Vector:
        return x if self.optimizer is None else self.optimizer.descend(x, g, prepared)

    def kept(self, x: Vector) -> Vector:
        return as_it_is(x)

    def forget(self) -> None:
        if self.optimizer is not None:
            self.optimizer.forget()

    def meet(self, there: Group) -> None:  # noqa: B027 - most have nothing to prepare
        """Hear which workers are there; told to all of them, also to those that are away."""

    def come_back(self) -> None:
        """Take part again, with a new local optimiser."""
        self.forget()
        self.is_away = False

    def merged(self, age: int) -> None:
        self.split.staleness[age] += 1

    def given(self, x: Vector) -> Vector:
        """X, where a gradient is asked for: a task beside may change it until that is there.

        Raises:
            RunFailedError: nothing has been averaged, though the algorithm has asked for it.
        """
        if self.has_forgotten:
            raise RunFailedError(
                "worker.all_reduce(...) was called without await, so that nothing was averaged; write "
                "x = await worker.all_reduce(x, group)"
            )
        return as_it_is(x) if self.has_company else x

    # -- compression ------------------------------------------------------------------------------------------------

    def compress(self, compression: Compression | None, algorithm: object) -> None:
        """Have what the algorithm sends compressed; before it begins."""
        self.compression = compression
        self.awaits_later = "early changes" in getattr(algorithm, "sends", ())
        self.is_trusted = type(algorithm).__module__.startswith(f"{PACKAGE}.")

    def compresses(self, group: Group) -> bool:
        """Whether means over that group are compressed."""
        return self.compression is not None and len(group.ranks) > 1

    async def mean_gradient(self, gradient: Handle[Vector], group: Group) -> Vector:
        return await self._compressed_mean("gradients", await gradient, group)

    def all_reduce(self, x: Vector, group: Group, since: Vector | float | None = None, of: str = "") -> Handle[Vector]:
        if self.compresses(group) and since is not None:
            return self._mean_since(since, x, group, of)
        if self.compresses(group) and not (self.is_trusted or self.saved) and x.numel() > FEW * self.size:
            raise RunFailedError(
                "compression: worker.all_reduce(x, group) sends all of x; write since=..., what x was when all workers "
                "had it alike, or since=0.0 for a sum such as a gradient"
            )
        return self.mean_of(x, group)

    @abstractmethod
    def mean_of(self, x: Vector, group: Group) -> Handle[Vector]:
        """The mean of x as it is."""

    async def _mean_change(self, since: Vector | float, x: Vector, group: Group, of: str) -> Vector:
        return since - await self._compressed_mean(f"changes {of}".strip(), since - x, group)

    def with_unsent(self, x: Vector, of: str = "") -> Vector:
        unsent = self.left_out.get(f"changes {of}".strip(), {}).get("vectors")  # padded at its end
        return x if unsent is None else x - unsent.flatten()[: len(x)]

    async def _compressed_mean(self, of: str, x: Vector, group: Group) -> Vector:
        assert self.compression is not None
        self.is_trusted = True
        return await self.compression.mean(cast("Worker", self), x, group, self.left_out.setdefault(of, {}))

    def _mean_since(self, since: Vector | float, x: Vector, group: Group, of: str) -> Composed[Vector]:
        """The mean of x over the group, of which what has changed since travels."""
        if not self.awaits_later:
            return Composed(self._mean_change(since, x, group, of))
        sent = self.compressed(since - x)
        others = [rank for rank in group.ranks if rank != self.rank]
        under_way = self.exchange(dict.fromkeys(others, sent), others)
        return Composed(self._gathered(since, x, sent, under_way, group), under_way)

    async def _gathered(
        self, since: Vector | float, like: Vector, own: Payload, others: Handle[dict[int, Payload]], group: Group
    ) -> Vector:
        sent = {self.rank: own} | await others
        mean: Vector = sum(self.expanded(sent[rank], like) for rank in group.ranks) / len(group.ranks)  # type: ignore
        return since - mean

    @abstractmethod
    def exchange(self, outgoing: Mapping[int, Payload], incoming: Sequence[int]) -> Handle[dict[int, Payload]]:
        """See `algorithms.worker.Worker`."""

    def compressed(self, x: Vector) -> Payload:
        encoding = self._encoding
        if not isinstance(x, torch.Tensor):  # where only the time is asked for
            return (x[: math.ceil(encoding.share * x.numel())],)
        return tuple(part[0] for part in encoding.encode(x[None], self.random("compression", self.progress)))

    def expanded(self, payload: Payload, like: Vector) -> Vector:
        if not isinstance(like, torch.Tensor):
            return like
        stream = self.random("compression", self.progress)
        return self._encoding.decode([part[None] for part in payload], like[None], stream)[0]

    @property
    def _encoding(self) -> Encoding:
        assert self.compression is None or isinstance(self.compression, Encoding)
        return self.compression or Nothing()

    # -- a centre in parts --------------------------------------------------------------------------------------------

    def shards(self, x: Vector) -> dict[int, Vector]:
        if len(self.servers) == 1:
            return {self.servers[0]: x}
        return dict(zip(self.servers, parts_of(x, len(self.servers)), strict=True))

    def joined(self, parts: Mapping[int, Vector]) -> Vector:
        if len(self.servers) == 1:
            return parts[self.servers[0]]
        pieces = [parts[server] for server in self.servers]
        return STAND_IN if isinstance(pieces[0], StandIn) else torch.cat(pieces)

    def own_part(self, x: Vector) -> Vector:
        """What this server keeps of a vector; all of it on a worker."""
        return self.shards(x)[self.rank] if self.is_server else x


def parts_of(x: Vector, parts: int) -> Sequence[Vector]:
    """A vector cut into so many parts, the first ones longer by one where it does not go evenly."""
    if isinstance(x, StandIn):
        return [StandIn(1 / parts)] * parts
    return x.tensor_split(parts)


def share_of(part: object, whole_bytes: int) -> float:
    """How much of an iterate, of so many bytes, a part of a message is; 0 for a number."""
    if isinstance(part, StandIn):
        return part.share
    return part.nbytes / whole_bytes if isinstance(part, torch.Tensor) else 0.0
