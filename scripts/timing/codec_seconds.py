"""Times one worker's compression without a network. `benchmark_codecs.py` runs this on each checkout.

For each line of its input, such as `int8 mean_of_2`, it prints the CPU seconds for 100 MB.
"""

import asyncio
import itertools
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import torch
import yaml

from distsgd.algorithms.worker import Group, Payload, Vector
from distsgd.core.conf.build import build
from distsgd.core.handles import Ready
from distsgd.core.member import Member
from distsgd.runner.settings.config import conf_dir

ROWS, COLUMNS, LAYERS = 2000, 2500, 5  # 100 MB
SIZE = ROWS * COLUMNS


class Echo(Member):
    """A worker whose messages come back as if the others had sent them."""

    counters = ()
    layers = tuple(SimpleNamespace(shape=(ROWS, COLUMNS), place=slice(i * SIZE, (i + 1) * SIZE)) for i in range(LAYERS))

    def __init__(self, workers: int, codec: str) -> None:
        clock: Any = None
        super().__init__(0, Group(tuple(range(workers))), 1, 0, 1, 1, 0, None, None, None, clock)
        self.compression = build(yaml.safe_load((conf_dir() / f"compression/{codec}.yaml").read_text()), "compression")
        if hasattr(self.compression, "over_senders"):  # as sparseloco uses it; older checkouts lack that
            self.compression = self.compression.over_senders(clears=True)
        if hasattr(self, "memory"):  # older checkouts always make new vectors
            self.memory.device, self.memory.reuses = torch.device("cpu"), True

    def buffers(self) -> list[Any]:
        return []

    def set_buffers(self, buffers: list[Any]) -> None: ...

    def gradient_at(self, x: Vector, mean_over: Group | None, again: bool) -> Ready[Vector]:
        return Ready(x)

    def mean_of(self, x: Vector, group: Group) -> Ready[Vector]:
        return Ready(x)

    def exchange(self, outgoing: Mapping[int, Payload], incoming: Sequence[int]) -> Ready[dict[int, Payload]]:
        return Ready(dict(zip(incoming, outgoing.values(), strict=True)))


async def seconds(worker: Echo, x: Vector) -> dict[str, float]:
    """Encode and decode as a mean in the background does, or else as gossip does."""
    assert worker.compression is not None
    worker.overlaps_means = "early changes" in worker.compression.suits
    begun_s = time.process_time()
    sent: Any = worker.all_reduce(x, worker.everyone, 0.0) if worker.overlaps_means else worker.compressed(x)
    encoded_s = time.process_time()
    await sent if worker.overlaps_means else [worker.expanded(sent, x) for _ in range(worker.size)]
    return {"encode": encoded_s - begun_s, "decode": (time.process_time() - encoded_s) / worker.size}


async def mean_s(worker: Echo, x: Vector) -> float:
    begun_s = time.process_time()
    await worker.gradient(x, mean_over=worker.everyone)
    return time.process_time() - begun_s


def turns(codec: str, what: str, values: Vector) -> Iterator[float]:
    worker, x = Echo(8 if what == "mean_of_8" else 2, codec), torch.empty_like(values)
    while True:
        x.copy_(values)
        yield asyncio.run(mean_s(worker, x)) if what.startswith("mean") else asyncio.run(seconds(worker, x))[what]


def main() -> None:
    torch.set_num_threads(1)
    values = torch.randn(LAYERS * SIZE, generator=torch.Generator().manual_seed(0))
    for line, requests in itertools.groupby(sys.stdin):
        codec, what = line.split()
        for _, taken_s in zip(requests, turns(codec, what, values), strict=False):
            print(taken_s, flush=True)


if __name__ == "__main__":
    main()
