"""Compare an int8 mean with an uncompressed one on emulated links, and both with the simulator.

    python scripts/benchmark_compressed_mean.py [--algorithm diloco] [--compression int8 int4] [--write]

Two hosts on 1 Gbit/s train model=gpt_30m as `run-experiment` does, and average after each step. The runs take turns.
A mean is timed from when both workers begin it until both have the result, so it includes encoding and decoding.
CPU is the time of all threads of a worker, with the sockets' work. The result needs a free core for each worker.

Nothing is fitted. The simulator gets the link's rate, the 95.6 % that TCP's headers leave, and this machine's
cost.compress_bandwidth. That comes from the same mean without a network, which takes its turn too, and from the CPU
time per byte of the uncompressed mean, which stands for the sockets. The last column uses the kept speeds of
cost.compress_on=cpu instead.
"""

import argparse
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from configuring import configure
from gloo_processes import run_in_group
from real_runs import FLOAT_BYTES, REAL, vector_length
from timing.benchmarking import machine, require_emulated_hosts
from timing.codec_seconds import Echo
from timing.simulating import summary_of

from distsgd.algorithms.worker import Vector
from distsgd.core.handles import Composed
from distsgd.core.member import Member
from distsgd.core.real.driver import drive
from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation.switch import connected
from distsgd.runner.schema import Config
from distsgd.runner.training.components import assemble

HOSTS, TCP, GRADIENT_S, SETTLE = 2, 0.956, 1.0, 2
TRAINED = ("model=gpt_30m", "dataset=shakespeare", "dataset.length=8", "batch_size=1")
OUTPUT = Path(__file__).parents[1] / "results/speed/compressed_mean.md"
Seconds = list[tuple[float, float]]  # the wall time and the CPU time of each mean


def time_means(worker: Member) -> Seconds:
    """Return the list to which the worker now adds each mean."""
    seconds: Seconds = []
    start_mean = worker.start_mean

    async def timed(*arguments: Any, **named: Any) -> Vector:
        dist.barrier()
        begun_s, cpu_s = time.perf_counter(), time.process_time()
        mean = await start_mean(*arguments, **named)
        seconds.append((time.perf_counter() - begun_s, time.process_time() - cpu_s))
        dist.barrier()  # otherwise the first worker's next step could take the core that the other's last piece needs
        return mean

    vars(worker)["start_mean"] = lambda *arguments, **named: Composed(timed(*arguments, **named))
    return seconds


def without_network(worker: Echo, length: int) -> Iterator[Vector]:
    since, x = torch.randn(length), torch.randn(length)
    while True:
        yield drive(worker.average(x, worker.everyone, since))


def take_turns(configs: list[Config], codecs: list[str], length: int, turns: int) -> list[Seconds]:
    """Return this rank's seconds in each turn: for each run, and then for each codec without a network."""
    with ExitStack() as stack:
        runs = [assemble(config, torch.device("cpu")) for config in configs]
        seconds = [time_means(stack.enter_context(closing(run.worker))) for run in runs]
        steps: list[Iterator[Vector]] = [run.iterates() for run in runs]
        for worker in (Echo(HOSTS, codec) for codec in codecs):
            seconds.append(time_means(worker))
            steps.append(without_network(worker, length))
        for _ in range(SETTLE + turns):
            for each in steps:
                next(each)
        dist.barrier()
    return [each[-turns:] for each in seconds]


def predicted_s(method: list[str], nbytes: int, rate: float) -> float:
    link = f"cluster.inter.bandwidth={rate} cluster.inter.efficiency={TCP} cluster.inter.latency_s=0"
    cost = f"cost.message_bytes={nbytes} cost.seconds_per_gradient={GRADIENT_S} cost.compress_on=cpu"
    timing = f"launcher=simulated problem=none gpus_per_node=1 steps=20 {link} {cost}"
    return float(summary_of(configure(*method, *timing.split()))["iteration_time_s"]) - GRADIENT_S


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--algorithm", choices=["local_sgd", "diloco"], default="local_sgd")
    parser.add_argument("--compression", nargs="+", default=["int8"])
    parser.add_argument("--mbit", type=float, default=1000, help="the link's rate")
    parser.add_argument("--turns", type=int, default=11)
    parser.add_argument("--write", action="store_true", help=f"keep the table in results/speed/{OUTPUT.name}")
    arguments, described = parser.parse_args(), machine()
    if arguments.turns < 1 or arguments.mbit < 1:
        parser.error("--turns and --mbit must be 1 or more")
    require_emulated_hosts()
    names, rate = ["none", *arguments.compression], arguments.mbit * 1e6 / 8
    shared = [f"algorithm={arguments.algorithm}", "algorithm.period=1", f"nodes={HOSTS}"]
    methods = [[*shared, f"compression={name}"] for name in names]
    configs = [configure(*method, *TRAINED, *REAL) for method in methods]
    length = vector_length(configs[0])
    with connected(HOSTS, Link(0.0, rate), {}, range(HOSTS)) as hosts:
        found = run_in_group(take_turns, HOSTS, configs, arguments.compression, length, arguments.turns, hosts=hosts)
    slowest, busiest = torch.tensor(found).amax(0).movedim(-1, 0).tolist()

    lines = [
        f"One mean of {arguments.algorithm} with {length / 1e6:.1f} M parameters, between {HOSTS} hosts on "
        f"{arguments.mbit:g} Mbit/s; medians of {arguments.turns}.\n{described}.\n",
        "| compression | measured (ms) | range (ms) | CPU (ms) | / uncompressed | predicted (ms) | / measured |"
        " with the kept speeds |",
        "|---|--:|--:|--:|--:|--:|--:|--:|",
    ]
    nbytes, alone = FLOAT_BYTES * length, dict(zip(arguments.compression, slowest[len(names) :], strict=True))
    for name, method, seconds, cpu in zip(names, methods, slowest, busiest, strict=False):
        real_s = statistics.median(seconds)
        simulated_s = kept_s = predicted_s(method, nbytes, rate)
        if name in alone:
            sockets_s = getattr(Echo(HOSTS, name).compression, "share", 0) * statistics.median(busiest[0])
            speed = f"cost.compress_bandwidth={nbytes / (statistics.median(alone[name]) + sockets_s)}"
            simulated_s = predicted_s([*method, speed], nbytes, rate)
        cells = [name, f"{1e3 * real_s:.0f}", f"{1e3 * min(seconds):.0f} to {1e3 * max(seconds):.0f}"]
        cells += [f"{1e3 * statistics.median(cpu):.0f}", f"{real_s / statistics.median(slowest[0]):.2f}"]
        cells += [f"{1e3 * simulated_s:.0f}", f"{simulated_s / real_s:.2f}", f"{kept_s / real_s:.2f}"]
        lines.append(f"| {' | '.join(cells)} |")
    print(text := "\n".join(lines))
    if arguments.write:
        OUTPUT.write_text(text + "\n")


if __name__ == "__main__":
    main()
