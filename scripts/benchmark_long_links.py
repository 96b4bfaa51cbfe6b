"""Time a mean on long links: over gloo, and with `elastic`, directly, with TLS and through the relay.

    python scripts/benchmark_long_links.py [--case 2,1000,80 ...] [--write]

Each host runs local_sgd with period=1 through DistributedOptimizer. The ways take turns. A step is timed from when all
begin it until the last has the mean. The link's share counts the bytes that a ring sends: the model for 2 workers, and
4/3 of it for 3. TCP has the kernel's buffers. The relay runs on host 0, whose link carries double with 3 workers.
It needs root. See networks/delay_line.py for the links.
"""

import argparse
import multiprocessing
import os
import secrets
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import torch
import torch.distributed as dist
from networks.delay_line import far_apart
from networks.internet import Network, forked, missing
from timing.benchmarking import machine

from distsgd import DistributedOptimizer
from distsgd.runner.emulation.cabling import CABLE, address

OUTPUT = Path(__file__).parents[1] / "results/speed/long_links.md"
TCP = Path("/proc/sys/net/ipv4")
SECRET = {"DISTSGD_SECRET": secrets.token_hex(16)}
WAYS: dict[str, tuple[bool | str, dict[str, str]]] = {  # `elastic`, and the environment
    "gloo": (False, {}),
    "elastic": (True, {"DISTSGD_SECRET": ""}),
    "with TLS": (f"tcp://{address(0)}:29500", SECRET),
    "relay": (f"tcp://{address(0)}:29501", SECRET | {"DISTSGD_ADDRESS": "127.0.0.1"}),  # so nobody can dial another
}
CASES = ["2,1000,80", "3,1000,80", "2,1000,0"]
SETTLE, MOST_TURNS = 1, {"gloo": 2, "relay": 2}  # those take long


class Case(NamedTuple):
    workers: int
    mbit: int
    round_trip_ms: int


class Still(torch.optim.SGD):
    """Takes no time, so that a step is only its mean."""

    def step(self, closure: object = None) -> None:  # type: ignore[override]
        pass


def timed_steps(elastic: bool | str, megabytes: int, together: Callable[[], object]) -> Iterator[float]:
    """Yield the seconds of each step."""
    model = torch.nn.ParameterList(torch.ones(250_000) for _ in range(megabytes))
    optimizer = DistributedOptimizer(Still(model.parameters()), model, "local_sgd", period=1, elastic=elastic)
    for _ in optimizer.steps(1000):
        model[0].sum().backward()
        together()
        begun_s = time.perf_counter()
        optimizer.step()
        seconds = time.perf_counter() - begun_s
        together()
        yield seconds


def measured(case: Case, ways: list[str], megabytes: int, turns: int, tcp: str) -> dict[str, torch.Tensor]:
    """Return the slowest worker's seconds in each turn."""
    seconds = torch.zeros(case.workers, len(ways), SETTLE + turns).share_memory_()
    together = multiprocessing.get_context("fork").Barrier(case.workers, timeout=120).wait

    def work(rank: int, network: Network, folder: str) -> None:
        os.chdir(folder)
        os.environ["GLOO_SOCKET_IFNAME"], tempfile.tempdir = CABLE, folder
        with network.entered():
            (TCP / "tcp_congestion_control").write_text(tcp)
            dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=case.workers)
            loops = [timed_steps(WAYS[way][0], megabytes, together) for way in ways]
            for turn in range(SETTLE + turns):
                for number, way in enumerate(ways):
                    if turn < SETTLE + MOST_TURNS.get(way, turns):
                        with mock.patch.dict(os.environ, WAYS[way][1]):
                            seconds[rank, number, turn] = next(loops[number])
            os._exit(0)  # `finish()` would take one more mean for each way

    links = far_apart(case.workers, case.mbit * 1e6 / 8, case.round_trip_ms / 1e3)
    with tempfile.TemporaryDirectory() as folder, links as networks:
        for process in [forked(partial(work, rank, each, folder)) for rank, each in enumerate(networks)]:
            process.join()
            assert process.exitcode == 0, "a worker failed"
    return {way: row[row > 0][SETTLE:] for way, row in zip(ways, seconds.amax(0), strict=True)}


def rows(case: Case, megabytes: int, found: dict[str, torch.Tensor]) -> Iterator[str]:
    ideal_s = 2 * (1 - 1 / case.workers) * 8 * megabytes / case.mbit
    for way, seconds in found.items():
        cells = [*map(str, case), way, f"{seconds.median():.2f} ({seconds.min():.2f} to {seconds.max():.2f})"]
        cells.append(f"{100 * ideal_s / seconds.median():.0f} %")
        cells += [
            f"{seconds.median() / found[each].median():.2f}" if each in found else "" for each in ("gloo", "elastic")
        ]
        yield f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--case", nargs="+", default=CASES, metavar="WORKERS,MBIT,ROUND_TRIP_MS")
    parser.add_argument("--ways", nargs="+", choices=WAYS, default=[*WAYS])
    parser.add_argument("--megabytes", type=int, default=128, help="the model's size")
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--tcp", default="reno", help="the congestion control. bbr pauses for 0.2 s now and then")
    parser.add_argument("--write", action="store_true", help=f"keep the table in results/speed/{OUTPUT.name}")
    arguments = parser.parse_args()
    if problem := missing():
        sys.exit(problem)
    torch.set_num_threads(1)
    Still([torch.ones(1)])  # torch imports much for its first optimizer
    buffers = (TCP / "tcp_wmem").read_text().split()
    lines = [
        f"One mean of {arguments.megabytes} MB; medians of up to {arguments.turns}. "
        f"TCP with {arguments.tcp} and send buffers of up to {int(buffers[-1]) >> 20} MiB.\n{machine()}.\n",
        "| workers | Mbit/s | round trip (ms) | way | seconds | fraction of the link | / gloo | / elastic |",
        "|--:|--:|--:|---|---|--:|--:|--:|",
    ]
    for case in (Case(*map(int, each.split(","))) for each in arguments.case):
        lines += rows(
            case,
            arguments.megabytes,
            measured(case, arguments.ways, arguments.megabytes, arguments.turns, arguments.tcp),
        )
    print(text := "\n".join(lines))
    if arguments.write:
        OUTPUT.write_text(text + "\n")


if __name__ == "__main__":
    main()
