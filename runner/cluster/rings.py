"""The time of an all-reduce across nodes as NCCL and gloo run it: on one ring through every process.

On a ring of N processes, every link carries 2 (N - 1) / N of the vector. docs/measurements.md compares these
formulas with real clusters.
"""

from typing import NamedTuple

NCCL_EFFICIENCY = 0.95  # of the speed of a single message; fitted to 102 measurements over TCP
NCCL_IN_FLIGHT = 5.5e6  # bytes per round trip; fitted to measurements with round trips of 100 ms
GLOO_SEGMENT = 2**20  # gloo cuts a vector into segments of at most this many bytes
GLOO_COPYING = 1.6e9  # bytes per second that a host copies and adds; fitted to measurements on AWS p3.2xlarge


class Ring(NamedTuple):
    processes: int
    rate: float  # bytes per second on the slowest link
    latency_s: float  # of that link
    lap_s: float  # the sum of all latencies around the ring

    @property
    def laps(self) -> float:
        return 2 * (self.processes - 1) / self.processes


def nccl_s(ring: Ring, nbytes: float) -> float:
    """NCCL keeps every link busy, so a large vector hides all but one round trip of the latency."""
    round_trip_s = 2 * ring.latency_s
    sending_s = max(nbytes / (NCCL_EFFICIENCY * ring.rate), nbytes / NCCL_IN_FLIGHT * round_trip_s)
    return max(ring.laps * ring.lap_s, ring.laps * sending_s + round_trip_s)


def gloo_s(ring: Ring, nbytes: float) -> float:
    """Gloo has two segments in flight, and the receiver must ask for each. So every pair costs a round trip."""
    segment = min(GLOO_SEGMENT, nbytes / (2 * ring.processes))
    pairs = max(2 * (ring.processes - 1), ring.laps * nbytes / (2 * GLOO_SEGMENT))
    sending_s = segment / ring.rate
    return pairs * (sending_s + max(sending_s, 2 * ring.latency_s) + 2 * segment / GLOO_COPYING)


LIBRARIES = {"nccl": nccl_s, "gloo": gloo_s}
