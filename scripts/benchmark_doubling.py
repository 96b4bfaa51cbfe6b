"""Compare cluster.reduction=recursive_doubling with a real recursive doubling on emulated links.

    python scripts/benchmark_doubling.py > results/simulator/doubling.md

The hosts take turns between recursive doubling, gloo's ring and one exchange with a neighbour, as in SGP. The real
recursive doubling shares no code with the simulator's, and its sum is checked. Nothing is fitted: the simulator gets
the link's rate and the 95.6 % that TCP's headers leave.
"""

import argparse
import statistics
import time
from collections.abc import Callable

import torch
import torch.distributed as dist
from gloo_processes import run_in_group
from timing.benchmarking import machine, require_emulated_hosts
from torch import Tensor

from distsgd.runner.cluster.links import Link, Network
from distsgd.runner.emulation.switch import connected

HOSTS = [2, 3, 4, 6, 8, 12, 16]
MBIT_S, NUMBERS, TCP = 50, 1_000_000, 0.956


def transfer(x: Tensor, target: int | None, source: int | None) -> Tensor:
    """Send x and receive a vector like it, both at once."""
    received = torch.empty_like(x)
    works = [] if source is None else [dist.irecv(received, source)]
    works += [] if target is None else [dist.isend(x, target)]
    for work in filter(None, works):
        work.wait()
    return received


def doubling(x: Tensor) -> Tensor:
    """Sum x over all ranks. Ranks above the largest power of two leave the work to a rank below it."""
    rank, size = dist.get_rank(), dist.get_world_size()
    core = 1 << (size.bit_length() - 1)
    if rank >= core:
        return transfer(x, rank - core, rank - core)
    if rank + core < size:
        x = x + transfer(x, None, rank + core)
    for bit in range(core.bit_length() - 1):
        x = x + transfer(x, rank ^ (1 << bit), rank ^ (1 << bit))
    if rank + core < size:
        transfer(x, rank + core, None)
    return x


def exchange(x: Tensor) -> Tensor:
    rank, size = dist.get_rank(), dist.get_world_size()
    return transfer(x, (rank + 1) % size, (rank - 1) % size)


def timed(turns: int) -> list[list[float]]:
    """Return this rank's seconds for recursive doubling, the ring and the exchange, in each turn."""
    x = torch.full((NUMBERS,), dist.get_rank() + 1.0)
    assert doubling(x).eq(sum(range(dist.get_world_size() + 1))).all()

    def seconds(operation: Callable[[Tensor], object]) -> float:
        own = x.clone()
        dist.barrier()
        begun = time.perf_counter()
        operation(own)
        return time.perf_counter() - begun

    return [[seconds(operation) for operation in (doubling, dist.all_reduce, exchange)] for _ in range(turns)]


def row(hosts: int, turns: int) -> str:
    rate, nbytes = MBIT_S * 1e6 / 8, 4 * NUMBERS
    with connected(hosts, Link(0.0, rate), {}, range(hosts)) as places:
        slowest = torch.tensor(run_in_group(timed, hosts, turns, hosts=places)).amax(0)
    real_s, ring_s, exchange_s = map(statistics.median, slowest.T.tolist())
    link = Link(0.0, rate, TCP)
    predicted_s = Network(hosts, 1, 1, link, link, {}, None, "recursive_doubling").all_reduce_s(range(hosts), nbytes, 0)
    ratios = (f"{real_s / each:.2f}" for each in (predicted_s, ring_s, exchange_s))
    return f"| {hosts} | {1000 * predicted_s:.0f} | {1000 * real_s:.0f} | {' | '.join(ratios)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hosts", type=int, nargs="+", default=HOSTS)
    parser.add_argument("--turns", type=int, default=5)
    arguments = parser.parse_args()
    require_emulated_hosts()
    print(f"Recursive doubling of {4 * NUMBERS / 1e6:g} MB on links of {MBIT_S} Mbit/s; medians of {arguments.turns}.")
    print(f"{machine()}.\n")
    print("| hosts | predicted (ms) | measured (ms) | measured / predicted | / gloo's ring | / one exchange |")
    print("|--:|--:|--:|--:|--:|--:|")
    for hosts in arguments.hosts:
        print(row(hosts, arguments.turns), flush=True)


if __name__ == "__main__":
    main()
