"""Measure the simulator's worker-steps per second on the quadratics of RelaySGD's figure 2, beside the authors' code.

    python scripts/benchmark_quadratics.py [--authors relaysgd/paper-figures] [--workers 24 96] [--pairs 3]

`--authors` names that folder in a clone of github.com/epfml/relaysgd, whose code needs seaborn. Both run in turn, on
one thread, and the times cover only their steps. The authors' code models no network, and most of its methods step all
workers in one operation.
"""

import argparse
import importlib
import statistics
import sys
import time
from pathlib import Path

import torch
from configuring import configure
from timing.simulating import run_and_close

from distsgd.runner.training.simulation import Simulation

METHODS = {  # our settings, and the authors' function and graph
    "allreduce": ("algorithm=allreduce", "all_reduce", "RingTopology"),
    "d2": ("algorithm=d2 topology=ring", "d2", "RingTopology"),
    "gradient_tracking": ("algorithm=gradient_tracking topology=ring", "gradient_tracking", "RingTopology"),
    "relaysgd": ("algorithm=relaysgd topology=chain", "relaysum_model", "ChainTopology"),
    "sgp": ("algorithm=sgp algorithm.rounds=2", "time_varying_sgp", "RingTopology"),
}
WORKER_STEPS = 9600
RATE = 0.001


def ours(settings: str, workers: int) -> float:
    """Return the seconds for all steps."""
    words = f"problem=quadratic launcher=simulated launcher.threads=1 device=cpu optimizer.lr={RATE} {settings}"
    config = configure(*words.split(), f"nodes={workers}", f"steps={WORKER_STEPS // workers}")
    return run_and_close(Simulation(config, torch.device("cpu")))


def theirs(function: str, graph: str, workers: int) -> float:
    algorithms = importlib.import_module("algorithms")
    vars(torch)["solve"] = lambda b, A: (torch.linalg.solve(A, b), None)  # their code is from torch 1.8
    torch.set_default_dtype(torch.float64)
    task = importlib.import_module("random_quadratics").RandomQuadraticsTask(workers, 0.0, 10, r0=100, mu=0.5)
    steps = getattr(algorithms, function)(task, getattr(algorithms, graph)(workers), RATE, WORKER_STEPS // workers)
    next(steps)
    start_s = time.perf_counter()
    for _ in steps:
        pass
    seconds = time.perf_counter() - start_s
    torch.set_default_dtype(torch.float32)
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--authors", type=Path)
    parser.add_argument("--workers", type=int, nargs="+", default=[24, 96])
    parser.add_argument("--pairs", type=int, default=3)
    arguments = parser.parse_args()
    if arguments.authors:
        sys.path.insert(0, str(arguments.authors))
    torch.set_num_threads(1)
    print("| method | workers | worker-steps/s | the authors' | ratio |\n|---|--:|--:|--:|--:|")
    for name, (settings, function, graph) in METHODS.items():
        for workers in arguments.workers:
            own, other = [], []
            for _ in range(arguments.pairs):
                own.append(WORKER_STEPS / ours(settings, workers))
                other.append(WORKER_STEPS / theirs(function, graph, workers) if arguments.authors else float("nan"))
            ratio = statistics.median(one / two for one, two in zip(own, other, strict=True))
            speeds = " | ".join(f"{statistics.median(each):,.0f}" for each in (own, other))
            print(f"| {name} | {workers} | {speeds} | {ratio:.3f} |", flush=True)


if __name__ == "__main__":
    main()
