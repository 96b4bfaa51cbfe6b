"""Compare the memory and time of training on a 10 GB token file and on a 10 MB one.

    python scripts/benchmark_tokens.py [--folder /tmp]         # with 10 GB of room in it

For each file, a new process trains `gpt` for 20 steps on 2 virtual workers, reading from random positions. The script
prints the process's final memory and its time. Mapped pages of the file are listed separately, because they are shared
cache that the system can reclaim.
"""

from __future__ import annotations

import argparse
import multiprocessing
import tempfile
import time
from pathlib import Path

import numpy as np
import torch
from configuring import configure
from timing.simulating import run_and_close

from distsgd.runner.training.simulation import Simulation

SIZES = {"10 MB": 10**7, "10 GB": 10**10}
RUN = (
    *("algorithm=allreduce", "launcher=simulated", "nodes=2", "gpus_per_node=1", "device=cpu", "steps=20"),
    *("dataset=text", "dataset.vocabulary=256", "dataset.test_samples=8", "model=gpt", "batch_size=8"),
)


def write(path: Path, size: int) -> None:
    """Write a file of random uint16 tokens."""
    random, block = np.random.default_rng(0), 10**7
    with path.open("wb") as file:
        for _ in range(size // block):
            random.integers(0, 256, block // 2, dtype=np.uint16).tofile(file)


def train(path: Path) -> None:
    torch.set_num_threads(1)
    start = time.perf_counter()
    simulation = Simulation(configure(*RUN, f"dataset.root={path}"), torch.device("cpu"))
    ready_s = time.perf_counter() - start
    run_and_close(simulation)
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    own, mapped = (int(status[key].split()[0]) / 2**10 for key in ("RssAnon", "RssFile"))
    print(
        f"{path.stem}: {own:.0f} MiB, and {mapped:.0f} MiB mapped from files; ready after {ready_s:.1f} s, trained "
        f"after {time.perf_counter() - start:.1f} s",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--folder", type=Path, default=None)
    with tempfile.TemporaryDirectory(dir=parser.parse_args().folder) as folder:
        for name, size in SIZES.items():
            path = Path(folder) / f"{name}.bin"
            write(path, size)
            process = multiprocessing.get_context("spawn").Process(target=train, args=(path,))
            process.start()
            process.join()


if __name__ == "__main__":
    main()
