"""Means that overlap with computation share the links evenly with all other traffic.

While k such means cross a network card, each gets 1/k of it. A message or a gradient reduction counts as one more user.
A node's messages still leave one by one, and what was sent before a mean began goes first. So all transfers together
take as long as they would one after the other.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Sequence, Set
from dataclasses import dataclass, field

from distsgd.runner.cluster.links import Link, Network, seconds_of
from distsgd.runner.simulator.events.engine import Engine


@dataclass
class Flow:
    """One mean in progress."""

    nodes: Set[int]
    left_s: float  # the remaining time if it had the links to itself
    due: Callable[[float], None]  # called with its end time whenever that changes
    from_s: float  # when earlier messages have left the links
    means: int = 1  # how many means share its busiest network card
    crossings: list[tuple[float, float]] = field(default_factory=list)  # (from, until) of other traffic on its cards

    def lasts_s(self, now: float) -> float:
        """Return the remaining time, assuming that nothing more is sent."""

        def pace(now: float) -> tuple[float, float]:
            for since_s, until_s in self.crossings:
                if now < until_s:
                    beside = now >= since_s
                    return self.left_s * (self.means + beside), until_s if beside else since_s
            return self.left_s * self.means, math.inf

        return seconds_of(pace, now)

    def done_s(self, since_s: float, until_s: float) -> float:
        """Return by how much `left_s` shrinks between two times."""
        since_s = max(since_s, self.from_s)
        if until_s <= since_s:
            return 0.0
        beside_s = sum(max(0.0, min(b, until_s) - max(a, since_s)) for a, b in self.crossings)
        return min(self.left_s, (until_s - since_s - beside_s) / self.means + beside_s / (self.means + 1))

    def passed_by(self, since_s: float, until_s: float, now: float) -> None:
        """Add an interval to `crossings`, merging those that overlap."""
        apart = []
        for a, b in self.crossings:
            if b < since_s or a > until_s:
                apart.append((a, b))
            else:
                since_s, until_s = min(a, since_s), max(b, until_s)
        self.crossings = sorted(each for each in [*apart, (since_s, until_s)] if each[1] > now)


class Sharing:
    """All overlapped means on a cluster, keyed by their collective."""

    def __init__(self, engine: Engine, network: Network) -> None:
        self.engine, self.network = engine, network
        self.flows: dict[object, Flow] = {}
        self._updated_s = 0.0  # when `left_s` was last updated

    def begin(self, key: object, workers: Sequence[int], alone_s: float, due: Callable[[float], None]) -> bool:
        """Start a mean now. Return False if it stays inside one node."""
        nodes = self.network.nodes_of(workers)
        if len(nodes) == 1:
            return False
        self._catch_up()
        self.flows[key] = Flow({*nodes}, alone_s, due, max(self.engine.now, self.network.busy_until(nodes)))
        self._recount()
        return True

    def end(self, key: object) -> None:
        """Remove a mean that has finished or was cancelled."""
        if key in self.flows:
            self._catch_up()
            del self.flows[key]
            self._recount()

    def stood_still(self, key: object, since_s: float, until_s: float) -> None:
        """Take back the progress that a mean made while one of its members was paused."""
        self._catch_up()
        flow = self.flows[key]
        flow.left_s += max(0.0, until_s - max(since_s, flow.from_s)) / flow.means
        self._reschedule([flow])

    def passing_s(self, workers: Sequence[int], from_s: float, alone_s: float) -> float:
        """Add a transfer over these workers' network cards and return how long it takes next to the means."""
        now, flows = self.engine.now, self._crossing(workers)
        seconds = alone_s + sum(min(alone_s, flow.left_s - flow.done_s(now, from_s)) for flow in flows)
        self._add_traffic(flows, from_s, from_s + seconds)
        return seconds

    def slowdown(self, worker: int, link: Link, nbytes: float, free_s: float) -> float:
        """Add a message on a worker's network card, which is free at `free_s`, and return its slowdown factor."""
        from_s = max(self.engine.now, free_s)
        alone_s = link.seconds(nbytes, from_s)
        return self.passing_s([worker], from_s, alone_s) / alone_s if alone_s else 1.0

    def add_incoming(self, target: int, until_s: float) -> None:
        """Add an incoming message that was sent before the means began."""
        self._add_traffic(self._crossing([target]), self.engine.now, until_s)

    def _crossing(self, workers: Sequence[int]) -> list[Flow]:
        """Return the means that use these workers' network cards."""
        self._catch_up()
        nodes = self.network.nodes_of(workers)
        return [flow for flow in self.flows.values() if not flow.nodes.isdisjoint(nodes)]

    def _add_traffic(self, flows: Sequence[Flow], since_s: float, until_s: float) -> None:
        for flow in flows:
            flow.passed_by(since_s, until_s, self.engine.now)
        self._reschedule(flows)

    def _catch_up(self) -> None:
        now = self.engine.now
        if now > self._updated_s:
            for flow in self.flows.values():
                flow.left_s -= flow.done_s(self._updated_s, now)
            self._updated_s = now

    def _recount(self) -> None:
        per_node = Counter(node for flow in self.flows.values() for node in flow.nodes)
        for flow in self.flows.values():
            flow.means = max(per_node[node] for node in flow.nodes)
        self._reschedule(self.flows.values())

    def _reschedule(self, flows: Iterable[Flow]) -> None:
        for flow in flows:
            from_s = max(self.engine.now, flow.from_s)
            flow.due(from_s + flow.lasts_s(from_s))
