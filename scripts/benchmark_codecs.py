"""Measure the CPU seconds that each compression takes for 100 MB, on one core and without a network.

    python scripts/benchmark_codecs.py [--write]

A mean is one worker's part of a compressed mean of gradients, among 2 or 8 workers. `encode` and `decode` are for one
message with the whole vector. Each compression has its default settings.

--write keeps the table in results/speed/codecs.md, and gives the simulator these times for cost.compress_on=cpu.
"""

import argparse
import asyncio
import os
import statistics
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import torch

from distsgd.algorithms.worker import Group, Payload, Vector
from distsgd.core.conf.build import build
from distsgd.core.conf.options import read_option
from distsgd.core.handles import Ready
from distsgd.core.member import Member
from distsgd.runner.cluster.codecs import GPU_PASSES, MEASURED

PAGE = Path(__file__).parents[1] / "results/speed/codecs.md"
ROWS, COLUMNS, LAYERS = 2000, 2500, 5  # 100 MB
SIZE = ROWS * COLUMNS
TURNS = 5
WORKERS = {"mean_of_2": 2, "mean_of_8": 8, "encode": 2, "decode": 2}  # for each column of the table


class Echo(Member):
    """A worker whose messages come back as if the others had sent them."""

    counters = ()
    layers = tuple(SimpleNamespace(shape=(ROWS, COLUMNS), place=slice(i * SIZE, (i + 1) * SIZE)) for i in range(LAYERS))

    def __init__(self, workers: int, codec: str) -> None:
        clock: Any = None
        super().__init__(0, Group(tuple(range(workers))), 1, 0, 1, 1, 0, None, None, None, clock)
        self.compression = build(read_option("compression", codec)[0], "compression")
        if hasattr(self.compression, "over_senders"):  # as sparseloco uses it
            self.compression = self.compression.over_senders(clears=True)
        self.memory.device, self.memory.reuses = torch.device("cpu"), True

    def buffers(self) -> list[Any]:
        return []

    def set_buffers(self, buffers: list[Any]) -> None: ...

    def gradient_at(self, x: Vector, mean_over: Group | None, again: bool, plus: object) -> Ready[Vector]:
        return Ready(x)

    def mean_of(self, x: Vector, group: Group) -> Ready[Vector]:
        return Ready(x)

    def exchange(self, outgoing: Mapping[int, Payload], incoming: Sequence[int]) -> Ready[dict[int, Payload]]:
        return Ready(dict(zip(incoming, outgoing.values(), strict=True)))


async def seconds(worker: Echo, x: Vector, what: str) -> float:
    """Time a mean of gradients. Or encode and decode as a mean in the background does, or else as gossip does."""
    begun_s = time.process_time()
    if what.startswith("mean"):
        await worker.gradient(x, mean_over=worker.everyone)
        return time.process_time() - begun_s
    assert worker.compression is not None
    worker.overlaps_means = "early changes" in worker.compression.suits
    sent: Any = worker.all_reduce(x, worker.everyone, 0.0) if worker.overlaps_means else worker.compressed(x)
    encoded_s = time.process_time()
    await sent if worker.overlaps_means else [worker.expanded(sent, x) for _ in range(worker.size)]
    return encoded_s - begun_s if what == "encode" else (time.process_time() - encoded_s) / worker.size


def median_s(codec: str, what: str, values: Vector) -> float:
    if codec == "power_sgd" and not what.startswith("mean"):  # it only takes means
        return 0
    worker, x = Echo(WORKERS[what], codec), torch.empty_like(values)
    turns = [asyncio.run(seconds(worker, x.copy_(values), what)) for _ in range(1 + TURNS)]
    return statistics.median(turns[1:])  # the first turn allocates the error feedback


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--write", action="store_true")
    writes = parser.parse_args().write
    machine = f"{os.cpu_count()} cores, torch {torch.__version__}, load average at the start {os.getloadavg()[0]:.1f}"
    header = "| | mean of 2 | mean of 8 | encode | decode |\n|---|--:|--:|--:|--:|"
    table = [f"CPU seconds for 100 MB, medians of {TURNS}.\n{machine}.\n\n{header}"]
    shipped = [f"# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.\n# {machine}."]
    print(table[0], flush=True)
    torch.set_num_threads(1)
    values = torch.randn(LAYERS * SIZE, generator=torch.Generator().manual_seed(0))
    for codec in GPU_PASSES:
        found = {what: median_s(codec, what, values) for what in WORKERS}
        table.append(f"| {codec} | {' | '.join(f'{each:.3f}' if each else '–' for each in found.values())} |")
        print(table[-1], flush=True)
        times = ", ".join(f"{what}_s: {each:.4f}" for what, each in found.items())
        feedback = read_option("compression", codec)[0]["feedback"]
        shipped.append(f"{codec}: {{{times}, feedback: {str(feedback).lower()}}}")
    if writes:
        PAGE.write_text("\n".join(table) + "\n")
        MEASURED.write_text("\n".join(shipped) + "\n")


if __name__ == "__main__":
    main()
