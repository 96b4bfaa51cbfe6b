"""The handle of a neighbour exchange on the virtual cluster."""

from collections.abc import Collection, Generator
from typing import Any

from distsgd.algorithms.worker import Payload
from distsgd.core.accounting import all_gather_bytes
from distsgd.core.member import Member
from distsgd.runner.simulator.events.engine import Pending
from distsgd.runner.simulator.events.hardware import Hardware


class Exchange(Pending[dict[int, Any]]):
    """Collects one message from each sender. Each GPU of the worker receives `nbytes` of a message's vectors.

    Until `sent_s` the worker encodes its own message, which does not count as waiting.
    """

    __slots__ = ("cluster", "missing", "nbytes", "number", "ready_s", "sent_s", "split")

    def __init__(
        self, worker: Member, cluster: Hardware, incoming: Collection[int], nbytes: int, sent_s: float = 0.0
    ) -> None:
        super().__init__()
        self.split, self.number, self.cluster, self.nbytes = worker.breakdown, worker.exchanges, cluster, nbytes
        self.value = dict.fromkeys(incoming)  # fixes the order of the senders
        self.missing, self.ready_s, self.sent_s = len(incoming), 0.0, sent_s

    def take(self, source: int, payload: Payload | None, ready_s: float) -> None:
        """Accept a message whose last byte arrives at `ready_s`. None stands for a lost message."""
        if payload is None:
            del self.value[source]
        else:
            self.value[source] = payload
        self.missing -= 1
        if ready_s > self.ready_s:
            self.ready_s = ready_s
        if self.task is not None and not self.missing:
            self.cluster.engine.at(max(self.ready_s, self.cluster.engine.now), Exchange.wake, self)

    @property
    def arrived(self) -> bool:
        self.cluster.was_watched = True
        return not self.missing and self.ready_s <= self.cluster.engine.now

    def __await__(self) -> Generator[Any, None, dict[int, Payload]]:
        engine, gpus = self.cluster.engine, self.cluster.gpus_per_worker
        if self.missing or self.ready_s > engine.now:
            begun_s = engine.now if engine.now > self.sent_s else self.sent_s
            if not self.missing:
                engine.at(self.ready_s, Exchange.wake, self)
            try:
                yield self
            finally:  # the wait also counts if the worker dies
                if engine.now > begun_s:
                    self.split.wait_s += engine.now - begun_s
        if gpus > 1:  # each GPU passes its share of every vector on inside the node
            self.split.bytes_sent += len(self.value) * all_gather_bytes(self.nbytes, gpus)
        return self.value

    def describe(self) -> str:
        sources = sorted(source for source, payload in self.value.items() if payload is None)
        return f"message {self.number} of " + ", ".join(f"worker {source}" for source in sources)
