"""Compare the simulator's speed with a plain loop that does the same work, in alternating runs.

    python scripts/benchmark_simulator.py [--pairs 5] [--case memory lenet mlp timing]

`lenet` has 32 virtual workers with batch 32, and `gpt` has 8 workers with 1.0 million parameters. `mlp` (4,810
parameters) and `mlp_784` (50,890, too many for the caches) have 256 workers and batched gradients. Each is compared
with a single-threaded loop, and with that loop split over two processes. The times cover only `Simulation.run`.

`timing` computes no gradients: ResNet-50 on 32 nodes for 90 epochs, and on 1,024 nodes for 1,000 iterations. It
includes writing the records. It is compared with `import torch`, and with a run that extrapolates no steps.
"""

from __future__ import annotations

import argparse
import resource
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from configuring import configure
from gloo_processes import run_in_group
from plain_training import optimizer_of, step
from timing import benchmarking
from timing.simulating import run_and_close

from distsgd.runner.cluster.make import iterations_per_epoch
from distsgd.runner.config import iterations
from distsgd.runner.configuration.factories import make_model, make_sampler
from distsgd.runner.data import load as load_dataset
from distsgd.runner.machine.memory import keep_freed_memory
from distsgd.runner.schema import Config
from distsgd.runner.stacks.engines import simulate
from distsgd.runner.training.simulation import Simulation

VIRTUAL = ("launcher=simulated", "gpus_per_node=1", "device=cpu", "schedule=constant")
CASES = {
    "lenet": (
        "nodes=32",
        "dataset=fashion_mnist",
        "model=lenet",
        "batch_size=32",
        "dataset.train_samples=20480",
        "epochs=1",
    ),
    "gpt": ("nodes=8", "dataset=shakespeare", "model=gpt", "batch_size=8", "steps=16"),
    "mlp": ("nodes=256", "dataset=digits", "model=mlp", "batch_size=5", "epochs=20", "problem.batched=true"),
    "mlp_784": (
        *("nodes=256", "dataset=fashion_mnist", "model=mlp", "model.hidden=[64]", "batch_size=10"),
        *("dataset.train_samples=51200", "epochs=1", "problem.batched=true"),
    ),
}
WARM_UP = 5
TIMING = ("problem=none", "cost=resnet50_v100", "launcher=simulated")
LARGE = {
    "32 nodes, 14,040 iterations": ("nodes=32", "epochs=90"),
    "1,024 nodes, 1,000 iterations": ("nodes=1024", "epochs=1", f"problem.train_samples={1000 * 1024 * 8 * 32}"),
}


def simulated_s(config: Config) -> float:
    """Seconds of a simulated run."""
    return run_and_close(Simulation(config, torch.device("cpu")))


def timed_s(config: Config) -> float:
    """Time a run without gradients, including its records."""
    with tempfile.TemporaryDirectory() as folder:
        start = time.perf_counter()
        simulate(config, Path(folder), torch.device("cpu"))
        return time.perf_counter() - start


def bare_s(config: Config, gradients: int) -> float:
    """Time a single-threaded loop with the same number of gradients and optimizer steps."""
    dataset = load_dataset(config["dataset"])
    batches = dataset.batches(make_sampler(config, dataset), 0, config["seed"])
    model = make_model(config, dataset)
    optimizer = optimizer_of(model, config)
    for iteration in range(WARM_UP):
        step(model, optimizer, batches(iteration), config)
    start = time.perf_counter()
    for iteration in range(gradients):
        step(model, optimizer, batches(iteration), config)
    return time.perf_counter() - start


def two_bare_s(config: Config, gradients: int) -> float:
    """Seconds of two bare loops side by side, each with half of the work."""
    return max(run_in_group(bare_s, 2, config, gradients // 2))


def compare(case: str, algorithm: str, pairs: int) -> None:
    config = configure(f"algorithm={algorithm}", *VIRTUAL, *CASES[case])
    steps = iterations(config, Simulation(config, torch.device("cpu")).per_epoch)
    gradients = steps * config["nodes"]
    ratios, ideal = [], []
    for pair in range(pairs):
        order: list[Callable[[], float]] = [lambda: simulated_s(config), lambda: bare_s(config, gradients)]
        a, b = (order[0](), order[1]()) if pair % 2 == 0 else reversed((order[1](), order[0]()))
        ratios.append(a / b)
        ideal.append(two_bare_s(config, gradients) / b)
        print(
            f"  pair {pair + 1}: simulator {a:.2f} s, bare loop {b:.2f} s, ratio {a / b:.3f}; two processes "
            f"{ideal[-1]:.3f}",
            flush=True,
        )
    print(
        f"{case:6} {algorithm:9} {config['nodes']} workers x {steps} steps / bare loop: median ratio "
        f"{statistics.median(ratios):.3f} (range {min(ratios):.3f} to {max(ratios):.3f}, {pairs} pairs); two processes "
        f"{statistics.median(ideal):.3f} ({min(ideal):.3f} to {max(ideal):.3f})",
        flush=True,
    )


def timing(pairs: int) -> None:
    for name, overrides in LARGE.items():
        for algorithm in ("sgp", "allreduce"):
            config = configure(f"algorithm={algorithm}", *TIMING, *overrides)
            steps = config["nodes"] * config["epochs"] * iterations_per_epoch(config)
            seconds, each_step, imports = [], [], []
            for _ in range(pairs):
                seconds.append(timed_s(config))
                each_step.append(simulated_s(config))
                imports.append(benchmarking.seconds(sys.executable, "-c", "import torch"))
            print(
                f"timing {algorithm:9} {name}: median {statistics.median(seconds):.1f} s (range {min(seconds):.1f} to "
                f"{max(seconds):.1f}), {1e6 * statistics.median(seconds) / steps:.2f} us per worker-step; each step "
                f"simulated {1e6 * statistics.median(each_step) / steps:.1f} us; "
                f"{statistics.median(seconds) / statistics.median(imports):.1f} x `import torch` "
                f"({statistics.median(imports):.1f} s)",
                flush=True,
            )


def memory() -> None:
    """Measure the memory of 1,024 MLP workers."""
    config: Any = configure(
        *("algorithm=sgp", *VIRTUAL, "nodes=1024", "dataset=fashion_mnist", "model=mlp", "model.hidden=[64]"),
        *("batch_size=4", "epochs=1", "problem.batched=true", "dataset.train_samples=40960"),
    )
    simulated_s(config)
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 2**20
    print(f"memory sgp 1,024 workers of the MLP, 10 steps: peak {peak:.1f} GiB of this process", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=5)
    cases = ["memory", *CASES, "timing"]  # memory comes first, because other cases raise the peak
    parser.add_argument("--case", nargs="+", choices=cases, default=cases)
    parser.add_argument("--algorithm", nargs="+", default=["sgp"])
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    keep_freed_memory()  # as each process of a run does
    for case in arguments.case:
        if case in CASES:
            for algorithm in arguments.algorithm:
                compare(case, algorithm, arguments.pairs)
        elif case == "timing":
            timing(arguments.pairs)
        else:
            memory()


if __name__ == "__main__":
    main()
