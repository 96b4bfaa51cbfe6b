"""Times means over the connections that the training itself uses."""

from statistics import median
from typing import NamedTuple

import torch

from distsgd.core.accounting import all_reduce_bytes
from distsgd.own_loop.worker import LoopWorker

FEWEST, MOST = 1 << 13, 1 << 23  # values in a timed mean
GROWTH, REPEATS = 16, 3
LATENCIES = 10  # a mean must take so many before it shows the bandwidth, because TCP starts slowly
SHORTEST_S = 0.05  # a rate limit lets a shorter burst pass too quickly
LONGEST_S, DEADLINE_S = 2.0, 10.0  # of one mean, and for beginning another


class Link(NamedTuple):
    """The network as a mean over all workers sees it, so the slowest link decides."""

    latency_s: float  # of a mean of one number
    bytes_per_s: float  # that one worker sends
    workers: int  # that were present

    def wire_s(self, nbytes: int, workers: int) -> float:
        return all_reduce_bytes(nbytes, workers) / self.bytes_per_s


class _Timer:
    """All processes get the same times, so they agree on what to send next."""

    def __init__(self, worker: LoopWorker) -> None:
        self.worker, self.spent_s = worker, 0.0
        self.present, self.is_disturbed = [*worker.peers.table([0])], False
        self.start_s = worker.clock.now()

    def mean_s(self, length: int) -> float:
        clock, peers = self.worker.clock, self.worker.peers
        # A tunnel may compress zeros. The script's own random numbers must not change.
        x = torch.rand(length, generator=torch.Generator(), dtype=torch.float32, device="cpu")
        x = x.to(self.worker.inner.flat.device)
        start_s = clock.now()
        peers.mean(x)
        rows = peers.table([clock.now() - start_s, clock.now() - self.start_s])
        self.is_disturbed |= [*rows] != self.present
        seconds, self.spent_s = torch.stack([*rows.values()]).amax(0).tolist()
        return float(seconds)

    def repeated_s(self, length: int, within_s: float) -> list[float]:
        times = [self.mean_s(length)]
        while len(times) < REPEATS and sum(times) < within_s:
            times.append(self.mean_s(length))
        return times


def measure_link(worker: LoopWorker, nbytes: int, enough_s: float) -> Link | None:
    """Send longer and longer means, until one takes `enough_s` or has the model's `nbytes`. All must call this.

    Return None if this worker is alone, or if another has left meanwhile.
    """
    timer = _Timer(worker)
    processes = 1 if worker.mesh.has_one_link else len(worker.mesh.row)  # that send
    if (workers := len(worker.mesh.rows_in(timer.present))) < 2:
        return None
    latency_s = median(timer.repeated_s(1, LONGEST_S))
    enough_s = min(LONGEST_S, max(enough_s, SHORTEST_S, LATENCIES * latency_s))
    length, most = FEWEST, min(MOST, max(GROWTH * FEWEST, nbytes // (4 * processes)))
    while (seconds := timer.mean_s(length)) < latency_s + enough_s and length < most and timer.spent_s < DEADLINE_S:
        length = min(most, round(length * min(GROWTH, 1.5 * enough_s / max(seconds - latency_s, 1e-9))))
    if timer.spent_s < DEADLINE_S:
        seconds = min(seconds, *timer.repeated_s(length, enough_s))
    if timer.is_disturbed:
        return None
    sent = all_reduce_bytes(4 * length * processes, workers)
    bytes_per_s = sent / max(seconds - latency_s, seconds / LATENCIES)
    return Link(latency_s, bytes_per_s, workers)
