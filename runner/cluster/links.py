"""The time that messages and all-reduces take on the cluster's links.

A message of n bytes occupies the sender's egress for n / bandwidth. Its first byte arrives one latency later, and it
then occupies the receiver's ingress for n / bandwidth. So N messages to one receiver, such as a parameter server, take
latency + N n / bandwidth. The two directions of a link are independent. If a link changes during a transfer, the
remaining bytes move at the new speed.

With `window_bytes`, a connection also carries at most one window per round trip, as TCP does. This delays the messages
between two workers, but leaves the rest of the bandwidth to other connections.

With `host_bandwidth`, a worker's one thread for messages first copies each through host memory, and then sends it. An
all-reduce pays for one such copy. A method that computes meanwhile hides this time, as it hides the transfer.

An all-reduce starts when its last member arrives, and a formula gives its time (Thakur, Rabenseifner, Gropp 2005).
`runner.simulator.events.sharing` handles all-reduces that overlap with other traffic.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from statistics import fmean
from typing import Any, Literal

from distsgd.runner.cluster import doubling
from distsgd.runner.cluster.checks import (
    BANDWIDTH,
    EFFICIENCY,
    FRACTION,
    PLAUSIBLE_BANDWIDTH,
    SECONDS,
    WINDOW,
    check_numbers,
)
from distsgd.runner.cluster.rings import LIBRARIES, Ring
from distsgd.runner.errors import require


def seconds_of(pace: Callable[[float], tuple[float, float]], begin_s: float) -> float:
    """Return the duration of a transfer whose speed may change.

    `pace(now)` returns how long the whole transfer would take at the current speed, and when that speed ends.
    """
    now, left = begin_s, 1.0
    while True:
        whole_s, until_s = pace(now)
        if now + left * whole_s <= until_s:
            return now - begin_s + left * whole_s
        left = max(0.0, left - (until_s - now) / whole_s)
        now = until_s


@dataclass(frozen=True)
class Link:
    """One direction of a link."""

    latency_s: float  # until the first byte arrives
    bandwidth: float  # bytes per second
    efficiency: float = 1.0  # the fraction of the bandwidth left after protocol overhead
    loss: float = 0.0  # the probability that a message is lost
    key: str = "cluster.link"  # its key in the configuration, for errors
    until_s: float = math.inf  # at this virtual time, `then` replaces this link
    then: Link | None = None
    window_bytes: float | None = None  # what one connection carries per round trip

    def __post_init__(self) -> None:
        values = vars(self)
        check_numbers(self.key, values, latency_s=SECONDS, bandwidth=BANDWIDTH, efficiency=EFFICIENCY, loss=FRACTION)
        if self.window_bytes is not None:
            check_numbers(self.key, values, window_bytes=WINDOW)

    def rate(self, connections: int = 1) -> float:
        """Return the bytes per second that some connections carry together."""
        rate = self.bandwidth * self.efficiency
        if self.window_bytes is None or self.latency_s == 0:
            return rate
        return min(rate, connections * self.window_bytes / (2 * self.latency_s))

    def at(self, now: float) -> Link:
        """Return the state of the link at a later time."""
        link = self
        while now >= link.until_s and link.then is not None:
            link = link.then
        return link

    def seconds(self, nbytes: float, begin_s: float = 0.0) -> float:
        """Return how long a transfer that starts at `begin_s` occupies the link."""
        whole_s = nbytes / (self.bandwidth * self.efficiency)
        if begin_s + whole_s <= self.until_s:
            return whole_s

        def pace(now: float) -> tuple[float, float]:
            link = self.at(now)
            return nbytes / (link.bandwidth * link.efficiency), link.until_s

        return seconds_of(pace, begin_s)


def make_link(node: Any, key: str, base: Link | None = None) -> Link:
    """Build a link from its settings. Those that are left out come from `base`."""
    require(isinstance(node, Mapping), key, node, "must hold latency_s and bandwidth (bytes per second)")
    known = ("latency_s", "bandwidth", "efficiency", "loss", "window_bytes")
    settings = {name: getattr(base, name) for name in known if base is not None} | dict(node)
    for name in [*node, "bandwidth", "latency_s"]:
        require(name in known, f"{key}.{name}", ..., "a link has no such setting", f"known: {', '.join(known)}")
        require(name in settings, f"{key}.{name}", ..., "is missing")
    link = Link(**settings, key=key)
    check_numbers(key, settings, bandwidth=PLAUSIBLE_BANDWIDTH)
    return link


LinkChange = Callable[[Link], Link]  # applies the failure plan to a link


@dataclass
class Network:
    """All links of a cluster, and how long each is busy. conf/cluster/10gbe.yaml explains the settings.

    The workers of a node share its network card. Within a node, each worker has its own link in each direction.
    """

    nodes: int
    workers_per_node: int
    gpus_per_worker: int
    inter: Link
    intra: Link
    overrides: Mapping[tuple[int, int], Link]  # cluster.links, by (source node, target node)
    core_bandwidth: float | None = None
    reduction: Literal["ring", "tree", "recursive_doubling", "nccl", "gloo"] = "ring"
    changes: Mapping[tuple[int, int], LinkChange] | None = None
    reduction_link: Link | None = None
    server_nodes: Sequence[int] = ()  # the node of each server; the servers' ranks follow the workers'
    protocol: Literal["eager", "rendezvous"] = "eager"
    # bytes per second that a node adds in a textbook all-reduce
    add_bandwidth: float | None = field(default=None, kw_only=True)
    host_bandwidth: float | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        workers = self.nodes * self.workers_per_node
        self._node = [*(worker // self.workers_per_node for worker in range(workers)), *self.server_nodes]
        nodes = max(self._node) + 1
        self._egress, self._ingress = [0.0] * nodes, [0.0] * nodes
        self._inner_egress, self._inner_ingress = [0.0] * len(self._node), [0.0] * len(self._node)
        self._core = 0.0
        self._windows: dict[int, dict[int, float]] = {}  # sender -> receiver -> when its last message arrives
        self.named = self._links_that_differ(self.inter)  # those that cluster.links or the failure plan name
        self._named_reducing = self._links_that_differ(self.reduction_link or self.inter)

    def _links_that_differ(self, base: Link) -> dict[tuple[int, int], Link]:
        changes = {ends: change(self.overrides.get(ends, base)) for ends, change in (self.changes or {}).items()}
        return {**self.overrides, **changes}

    def link(self, source: int, target: int, now: float) -> Link:
        """Return the current link from one worker to another."""
        a, b = self._node[source], self._node[target]
        if a == b:
            return self.intra
        return self.named.get((a, b), self.inter).at(now) if self.named else self.inter

    def latency_s(self, source: int, target: int) -> float:
        return (self.intra if self._node[source] == self._node[target] else self.inter).latency_s

    def through_window(self, link: Link, source: int, target: int, nbytes: float, head_s: float) -> float:
        """Return the earliest arrival that the window allows, if a message's first byte arrives at `head_s`."""

        def pace(now: float) -> tuple[float, float]:
            current = link.at(now)
            return nbytes / current.rate(self.gpus_per_worker), current.until_s  # each GPU has its own connection

        arrivals = self._windows.setdefault(source, {})
        start = max(head_s, arrivals.get(target, 0.0))
        arrivals[target] = start + seconds_of(pace, start)
        return arrivals[target]

    def copying_s(self, nbytes: float) -> float:
        """Return the time to copy a message to host memory, and one of the same size back."""
        return 0.0 if self.host_bandwidth is None else nbytes / self.host_bandwidth

    def host_step_s(self, nbytes: float) -> float:
        """Return what a step costs if the model stays in host memory, where another thread averages it at any time.

        The gradient is copied there, the CPU adds it, and the model is copied back.
        """
        return (
            0.0 if self.host_bandwidth is None else self.copying_s(nbytes) + nbytes / (self.add_bandwidth or math.inf)
        )

    def leave(self, link: Link, source: int, nbytes: float, now: float, slower: float = 1.0) -> float:
        """Send a message and return when its first byte arrives. Other traffic slows it by the factor `slower`."""
        free, place = (self._inner_egress, source) if link is self.intra else (self._egress, self._node[source])
        if self.host_bandwidth is not None:
            now = max(now, self._inner_egress[source]) + self.copying_s(nbytes)
        start = max(now, free[place])
        free[place] = start + link.seconds(nbytes, start) * slower
        if self.host_bandwidth is not None:
            self._inner_egress[source] = free[place]  # its thread is busy until then
        return start + (link.latency_s if start < link.until_s else link.at(start).latency_s)

    def arrive(self, link: Link, target: int, nbytes: float, now: float, slower: float = 1.0) -> float:
        """Return when a message's last byte arrives, if its first byte arrives now. Call this in order of time."""
        free, place = (self._inner_ingress, target) if link is self.intra else (self._ingress, self._node[target])
        tail = now
        if self.core_bandwidth is not None and link is not self.intra:
            now = max(now, self._core)
            tail = self._core = now + nbytes / self.core_bandwidth
        start = max(now, free[place])
        free[place] = max(start + link.seconds(nbytes, start) * slower, tail)
        return free[place]

    def nodes_of(self, workers: Sequence[int]) -> Sequence[int]:
        return [*dict.fromkeys(self._node[worker] for worker in workers)]

    def leaves_at(self, source: int) -> float:
        """Return when a worker's node finishes sending."""
        return self._egress[self._node[source]]

    def arrives_at(self, target: int) -> float:
        """Return when a worker's node finishes receiving."""
        return self._ingress[self._node[target]]

    def busy_until(self, nodes: Sequence[int]) -> float:
        """Return when these nodes finish sending and receiving."""
        return max(max(self._egress[node], self._ingress[node]) for node in nodes)

    def backlog_s(self, worker: int, now: float) -> float:
        """Return the seconds of traffic queued on a worker's links."""
        node = self._node[worker]
        cards = self._egress[node], self._ingress[node], self._inner_egress[worker], self._inner_ingress[worker]
        return sum(until_s - now for until_s in (*cards, *self._windows.get(worker, {}).values()) if until_s > now)

    @property
    def quiet_s(self) -> float:
        """The time at which all messages sent so far have arrived."""
        return max(*self._ingress, *self._inner_ingress, *(max(each.values()) for each in self._windows.values()))

    def gather_s(self, nbytes: float) -> float:
        """Return the time of an all-gather among the GPUs of one worker."""
        others = self.gpus_per_worker - 1
        return others * self.intra.latency_s + self.intra.seconds(nbytes * others / self.gpus_per_worker)

    def all_reduce_s(self, workers: Sequence[int], nbytes: float, now: float) -> float:
        """Return the time of an all-reduce over all GPUs of these workers.

        `runner.cluster.rings` explains `nccl` and `gloo`. The others work within nodes, across, and within again.
        On each level, a ring of N takes 2 (N - 1) latency + 2 (N - 1) / N n / bandwidth for n bytes. A binomial tree
        reduces and then broadcasts, which takes 2 ceil(log2 N) (latency + n / bandwidth). Recursive doubling takes
        log2 N (latency + n / bandwidth), and two rounds more than floor(log2 N) if N is no power of two.
        """
        copying_s = self.copying_s(nbytes) if len(workers) > 1 else 0.0
        return copying_s + self._all_reduce_s(workers, nbytes, now + copying_s)

    def _all_reduce_s(self, workers: Sequence[int], nbytes: float, now: float) -> float:
        first, last = workers[0] // self.workers_per_node, workers[-1] // self.workers_per_node
        if first == last:  # ranks ascend
            return self._collective_s(len(workers) * self.gpus_per_worker, self.intra, nbytes)
        if len(workers) == self.nodes * self.workers_per_node:
            nodes: Sequence[int] = range(self.nodes)
            inside = self.workers_per_node * self.gpus_per_worker
        else:
            per_node = Counter(worker // self.workers_per_node for worker in workers)
            nodes, inside = list(per_node), max(per_node.values()) * self.gpus_per_worker
        if self.reduction in LIBRARIES:
            return self._library_s(nodes, len(workers) * self.gpus_per_worker, 1, nbytes, now)
        inside_s = self._collective_s(inside, self.intra, nbytes)
        return self._between_s(nodes, nbytes, now + inside_s / 2) + inside_s

    def mean_s(self, workers: Sequence[int], nbytes: float, now: float) -> float:
        """Return the time to average one vector per worker. Each GPU averages a slice and then gathers the rest."""
        if self.gpus_per_worker == 1:
            return self.all_reduce_s(workers, nbytes, now)
        nodes = [worker // self.workers_per_node for worker in workers]
        copying_s = self.copying_s(nbytes) if len(nodes) > 1 else 0.0
        now, inside_s = now + copying_s, copying_s + self.gather_s(nbytes)
        if self.reduction in LIBRARIES and len(nodes) > 1:
            return self._library_s(nodes, len(nodes), self.gpus_per_worker, nbytes, now) + inside_s
        return self._between_s(nodes, nbytes, now, self.gpus_per_worker) + inside_s

    def _around(self, nodes: Sequence[int]) -> list[Link]:
        """Return the links of a ring through these nodes, or just one if all are the same."""
        base = self.reduction_link or self.inter
        if not self._named_reducing:
            return [base]
        return [self._named_reducing.get(ends, base) for ends in zip(nodes, [*nodes[1:], nodes[0]], strict=True)]

    def _library_s(self, nodes: Sequence[int], processes: int, rings: int, nbytes: float, begin_s: float) -> float:
        """Return the time of NCCL's or gloo's all-reduce, if `rings` rings of `processes` each share the bytes."""
        links, seconds = self._around(nodes), LIBRARIES[self.reduction]
        inner_links = processes - len(nodes)
        limit = min((self.core_bandwidth or math.inf) / len(nodes), self.intra.rate() if inner_links else math.inf)

        def pace(now: float) -> tuple[float, float]:
            around = [link.at(now) for link in links]
            lap_s = len(nodes) * fmean(link.latency_s for link in around) + inner_links * self.intra.latency_s
            options = {Ring(processes, min(limit, link.rate(rings)) / rings, link.latency_s, lap_s) for link in around}
            return max(seconds(ring, nbytes / rings) for ring in options), min(link.until_s for link in around)

        return seconds_of(pace, begin_s)

    def _between_s(self, nodes: Sequence[int], nbytes: float, begin_s: float, connections: int = 1) -> float:
        """Return the time of an all-reduce across nodes, whose links may change meanwhile."""
        links, whole_s = self._around(nodes), partial(self._collective_s, len(nodes), nbytes=nbytes, shared=True)
        if not self._named_reducing and links[0].window_bytes is None:
            sending_s = whole_s(links[0])
        elif self.reduction == "recursive_doubling":
            sending_s = self._doubling_s(nodes, nbytes, begin_s, connections)
        else:
            sending_s = _on_slowest(links, connections, begin_s, whole_s)
        return sending_s + self._adding_s(len(nodes), nbytes)

    def _adding_s(self, n: int, nbytes: float) -> float:
        """Return the time that the additions of an all-reduce across n nodes take, one after the other."""
        if self.add_bandwidth is None:
            return 0.0
        vectors = (n - 1) / n if self.reduction == "ring" else (n - 1).bit_length()
        return vectors * nbytes / self.add_bandwidth

    def _doubling_s(self, nodes: Sequence[int], nbytes: float, begin_s: float, connections: int) -> float:
        """Return the time of recursive doubling on links that differ. Each round waits for its slowest link."""
        base, now = self.reduction_link or self.inter, begin_s
        for messages in doubling.rounds(len(nodes)):
            links = [self._named_reducing.get((nodes[a], nodes[b]), base) for a, b in messages]
            core_s = len(messages) * nbytes / (self.core_bandwidth or math.inf)
            now += _on_slowest(links, connections, now, partial(_round_s, nbytes, core_s))
        return now - begin_s

    def _collective_s(self, n: int, link: Link, nbytes: float, shared: bool = False) -> float:
        """Return the time of one level of an all-reduce. If `shared`, its messages all cross the core switch."""
        if n == 1:
            return 0.0
        through_core = 0.0 if not shared or self.core_bandwidth is None else nbytes / self.core_bandwidth
        if self.reduction == "tree":
            total_s = 0.0
            while n > 1:  # each round halves the number of senders
                total_s += _round_s(nbytes, n // 2 * through_core, link)
                n -= n // 2
            return 2 * total_s
        if self.reduction == "recursive_doubling":
            return sum(_round_s(nbytes, len(messages) * through_core, link) for messages in doubling.rounds(n))
        return 2 * (n - 1) * _round_s(nbytes / n, through_core, link)


def _round_s(nbytes: float, core_s: float, link: Link) -> float:
    """Return the time of simultaneous messages of `nbytes` each, which together occupy the core switch for `core_s`."""
    return link.latency_s + max(link.seconds(nbytes), core_s)


def _on_slowest(links: Sequence[Link], connections: int, begin_s: float, whole_s: Callable[[Link], float]) -> float:
    """Return the time of a transfer that the slowest of several changing links holds back."""

    def pace(now: float) -> tuple[float, float]:
        current = [link.at(now) for link in links]
        slowest = Link(max(link.latency_s for link in current), min(link.rate(connections) for link in current))
        return whole_s(slowest), min(link.until_s for link in current)

    return seconds_of(pace, begin_s)
