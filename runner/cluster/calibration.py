"""Fits links and compute times to measurements, and writes them as a cluster file."""

from dataclasses import dataclass
from statistics import NormalDist

import numpy as np

from distsgd.runner.cluster.links import Link


@dataclass
class Spread:
    """The compute time of an iteration: its mean, and the standard deviation of its logarithm."""

    seconds: float
    sigma: float


def equation(kind: str, processes: int, nbytes: float) -> tuple[float, float]:
    """Return (a, b) such that an "exchange" or "all-reduce" takes a * latency + b / bandwidth in the simulator."""
    hops = 2 * (processes - 1)
    return (1.0, nbytes) if kind == "exchange" else (hops, hops / processes * nbytes)


def operation_s(kind: str, processes: int, nbytes: float, link: Link) -> float:
    """Return how long an operation takes in the simulator."""
    latencies, crossing = equation(kind, processes, nbytes)
    return latencies * link.latency_s + crossing / link.bandwidth


def fit_link(kind: str, processes: int, seconds: dict[int, float]) -> Link:
    """Fit latency and bandwidth to the seconds measured for each message size, minimizing the relative error."""
    t = np.maximum(list(seconds.values()), 1e-7)
    A = np.array([equation(kind, processes, nbytes) for nbytes in seconds]) / t[:, None]
    latency_s, per_byte = np.linalg.lstsq(A, np.ones(len(t)), rcond=None)[0]
    if latency_s < 0:
        latency_s, per_byte = 0.0, np.linalg.lstsq(A[:, 1:], np.ones(len(t)), rcond=None)[0][0]
    if per_byte <= 0:
        raise RuntimeError(f"{kind}: large messages were not slower than small ones; retry on an idle machine")
    return Link(float(latency_s), float(1 / per_byte))


def fit_compute(compute: np.ndarray) -> Spread:
    """Fit a lognormal to seconds of shape (processes, iterations), matching the mean and the slowest process."""
    processes, seconds = len(compute), float(compute.mean())
    slowest = float(compute.max(axis=0).mean()) / seconds
    quantiles = (np.arange(2000) + 0.5) / 2000
    z = np.array([NormalDist().inv_cdf(float(q)) for q in quantiles ** (1 / processes)])  # for the slowest process
    low, high = 0.0, 2.0
    while high - low > 1e-4 and processes > 1:
        sigma = (low + high) / 2
        low, high = (sigma, high) if np.exp(sigma * z - sigma**2 / 2).mean() < slowest else (low, sigma)
    return Spread(seconds, low)


def cluster_file(
    comment: list[str],
    inter: Link,
    compute: Spread,
    reduction: Link | None = None,
    gpus_per_node: int = 1,
    protocol: str = "rendezvous",
) -> str:
    """Return the text of a cluster file that extends conf/cluster/10gbe.yaml."""

    def section(name: str, link: Link) -> list[str]:
        bandwidth = f"  bandwidth: {link.bandwidth:.4e}   # bytes per second"
        return [f"{name}:", f"  latency_s: {link.latency_s:.3e}", bandwidth]

    lines = [f"# {line}" for line in comment]
    lines += ["defaults:", "  - 10gbe", "", f"gpus_per_node: {gpus_per_node}", f"protocol: {protocol}"]
    lines += section("inter", inter)
    lines += [] if reduction is None else section("reduction_link", reduction)
    lines += ["compute:", f"  seconds: {compute.seconds:.4e}     # per iteration, without waiting"]
    lines += ["  distribution: lognormal", f"  sigma: {compute.sigma:.3f}           # standard deviation of log(time)"]
    return "\n".join(lines) + "\n"
