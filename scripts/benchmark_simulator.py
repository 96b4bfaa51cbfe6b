"""Time the simulator without gradients: ResNet-50 on 32 nodes for 90 epochs, and on 1,024 nodes for 1,000 iterations.

    python scripts/benchmark_simulator.py [--pairs 5]

The times include the records. They are compared with `import torch`, and with a run that extrapolates no steps.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from pathlib import Path

import torch
from configuring import configure
from timing import benchmarking
from timing.simulating import run_and_close

from distsgd.runner.cluster.make import iterations_per_epoch
from distsgd.runner.machine.memory import keep_freed_memory
from distsgd.runner.schema import Config
from distsgd.runner.stacks.engines import simulate
from distsgd.runner.training.simulation import Simulation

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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=5)
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    keep_freed_memory()  # as each process of a run does
    timing(arguments.pairs)


if __name__ == "__main__":
    main()
