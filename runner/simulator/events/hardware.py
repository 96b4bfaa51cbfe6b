"""The virtual cluster's hardware: how large messages are, and when they arrive."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any

from torch import Tensor

from distsgd.algorithms.compression.declared import ratio_of
from distsgd.algorithms.worker import Payload
from distsgd.core.accounting import all_reduce_bytes
from distsgd.core.member import share_of
from distsgd.core.seeds import stream_seed
from distsgd.core.stand_in import STAND_IN, StandIn
from distsgd.runner.cluster.cost import Cost, reduced_at
from distsgd.runner.cluster.doubling import vectors_sent
from distsgd.runner.cluster.links import Link, Network
from distsgd.runner.simulator.events.engine import Engine
from distsgd.runner.simulator.events.sharing import Sharing
from distsgd.runner.simulator.gradients.sources import Source

VECTORS = (Tensor, StandIn)
SCALAR_BYTES = 8
Deliver = Callable[[Any, bool, float], None]  # takes the content, whether it was lost, and when its last byte arrives


@dataclass(eq=False, repr=False)
class Hardware:
    """The clock, the GPUs and the links. Messages are scaled from their real size to the size that `cost` models."""

    network: Network
    cost: Cost
    seconds_of: Callable[[int, int], float]  # (worker, draw) -> the duration of a gradient
    source: Source
    vector_bytes: int  # the modelled size of an iterate
    own_bytes: int  # its real size; pass 0 in a timing-only run
    gpus_per_worker: int
    seed: int

    def __post_init__(self) -> None:
        self.engine = Engine()
        self.sharing = Sharing(self.engine, self.network)
        self.has_numbers = self.own_bytes > 0
        self.own_bytes = self.own_bytes or self.vector_bytes
        self.share_bytes = -(-self.vector_bytes // self.gpus_per_worker)  # one GPU's share of an iterate
        self.gather_s = self.network.gather_s(self.vector_bytes) if self.gpus_per_worker > 1 else 0.0
        self.buckets = self.cost.buckets(self.vector_bytes)
        self.node_gradient_s = lru_cache(1000)(self._node_gradient_s)
        self._doubled_vectors = lru_cache(1000)(self._count_doubled_vectors)
        self.has_means = False  # the algorithm has called all_reduce
        self.was_watched = False  # the algorithm has read a loss or a time, or asked whether something has arrived

    def _node_gradient_s(self, seconds: float) -> float:
        """Return the duration of a gradient that computes for `seconds` and is averaged inside a node."""
        return reduced_at(self.buckets, partial(self.network.all_reduce_s, (0,)), [0.0], [seconds])

    def bytes_of(self, vector: Tensor | StandIn) -> int:
        """Return the bytes of a vector that each GPU of a worker sends."""
        if isinstance(vector, StandIn):
            return -(-round(vector.share * self.vector_bytes) // self.gpus_per_worker)
        return round(self._scaled_bytes(vector) * ratio_of(vector))

    def _scaled_bytes(self, vector: Tensor) -> int:
        if vector.nbytes == self.own_bytes:
            return self.share_bytes
        if self.vector_bytes == self.own_bytes:
            return -(-vector.numel() // self.gpus_per_worker) * vector.element_size()  # whole elements, as on processes
        return -(-vector.nbytes * self.vector_bytes // (self.own_bytes * self.gpus_per_worker))

    def reduction_bytes(self, nbytes: int, workers: tuple[int, ...], processes_each: int = 1) -> int:
        """Return what a process sends on average in an all-reduce among this many processes of each worker."""
        if self.network.reduction == "recursive_doubling":
            return round(nbytes * self._doubled_vectors(workers, processes_each))
        return all_reduce_bytes(nbytes, len(workers) * processes_each)

    def _count_doubled_vectors(self, workers: Sequence[int], processes_each: int) -> float:
        nodes = len(self.network.nodes_of(workers))
        inside = -(-len(workers) * processes_each // nodes)
        return vectors_sent(inside) + vectors_sent(nodes) / inside

    def measure(self, payload: Payload) -> tuple[float, int, int]:
        """Return the size of a message's vectors in iterates and in bytes per GPU, and the bytes of its scalars."""
        iterates, vector_bytes, scalar_bytes = 0.0, 0, 0
        for part in payload:
            if part is STAND_IN:  # a fast path, taken millions of times
                iterates += 1
                vector_bytes += self.share_bytes
            elif isinstance(part, VECTORS):
                iterates += share_of(part, self.own_bytes)
                vector_bytes += self.bytes_of(part)
            else:
                scalar_bytes += SCALAR_BYTES
        return iterates, vector_bytes, scalar_bytes

    def transmit(self, source: int, target: int, number: int, nbytes: int, deliver: Deliver, content: Any) -> None:
        """Send a message now, and call `deliver` when its first byte arrives. `number` seeds whether it is lost."""
        network, now = self.network, self.engine.now
        link, earliest_s = network.link(source, target, now), 0.0
        if self.sharing.flows and link is not network.intra:
            slowdown = self.sharing.slowdown(source, link, nbytes, network.leaves_at(source))
            head_s = network.leave(link, source, nbytes, now, slowdown)
            earliest_s = network.leaves_at(source) + link.latency_s
        else:
            head_s = network.leave(link, source, nbytes, now)
        if link.window_bytes is not None:
            earliest_s = max(earliest_s, network.through_window(link, source, target, nbytes, head_s))
        lost = link.loss > 0 and stream_seed(self.seed, "message loss", source, target, number) < link.loss * 2**63
        self.engine.at(head_s, self._arrive, (link, target, nbytes, earliest_s, lost, deliver, content))

    def _arrive(self, message: tuple[Link, int, int, float, bool, Deliver, Any]) -> None:
        link, target, nbytes, earliest_s, lost, deliver, content = message
        network, now = self.network, self.engine.now
        if earliest_s and self.sharing.flows:
            slowdown = self.sharing.slowdown(target, link, nbytes, network.arrives_at(target))
            ready_s = max(earliest_s, network.arrive(link, target, nbytes, now, slowdown))
        else:
            ready_s = max(earliest_s, network.arrive(link, target, nbytes, now))
            if self.sharing.flows and link is not network.intra:
                self.sharing.add_incoming(target, ready_s)
        deliver(content, lost, ready_s)
