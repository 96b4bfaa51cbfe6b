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
from functools import partial
from pathlib import Path

import benchmark_stacked
import torch

METHODS = {  # our settings, and the authors' function and graph
    "allreduce": ("algorithm=allreduce", "all_reduce", "RingTopology"),
    "d2": ("algorithm=d2 topology=ring", "d2", "RingTopology"),
    "gradient_tracking": ("algorithm=gradient_tracking topology=ring", "gradient_tracking", "RingTopology"),
    "relaysgd": ("algorithm=relaysgd topology=chain", "relaysum_model", "ChainTopology"),
    "sgp": ("algorithm=sgp algorithm.rounds=2", "time_varying_sgp", "RingTopology"),
}
STEPS = 1000
RATE = 0.001


def ours(settings: str, workers: int, seeds: int) -> float:
    """Return the worker-steps per second, with clock and records."""
    line = f"problem=quadratic optimizer.lr={RATE} nodes={workers} {settings}"
    return 1e6 / benchmark_stacked.ours(line, STEPS, seeds)[0]


def theirs(function: str, graph: str, workers: int) -> float:
    algorithms = importlib.import_module("algorithms")
    vars(torch)["solve"] = lambda b, A: (torch.linalg.solve(A, b), None)  # their code is from torch 1.8
    torch.set_default_dtype(torch.float64)
    task = importlib.import_module("random_quadratics").RandomQuadraticsTask(workers, 0.0, 10, r0=100, mu=0.5)
    steps = getattr(algorithms, function)(task, getattr(algorithms, graph)(workers), RATE, STEPS)
    next(steps)
    start_s = time.process_time()
    for _ in steps:
        pass
    seconds = time.process_time() - start_s
    torch.set_default_dtype(torch.float32)
    return STEPS * workers / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--authors", type=Path)
    parser.add_argument("--workers", type=int, nargs="+", default=[24, 96])
    parser.add_argument("--pairs", type=int, default=3)
    arguments = parser.parse_args()
    if arguments.authors:
        sys.path.insert(0, str(arguments.authors))
    torch.set_num_threads(1)
    print("| method | workers | worker-steps/s | with 10 seeds | the authors' |\n|---|--:|--:|--:|--:|")
    for name, (settings, function, graph) in METHODS.items():
        for workers in arguments.workers:
            contestants = [partial(ours, settings, workers, seeds) for seeds in (1, 10)]
            contestants += [partial(theirs, function, graph, workers)] * bool(arguments.authors)
            turns = [[each() for each in contestants] for _ in range(arguments.pairs)]
            speeds = " | ".join(f"{statistics.median(each):,.0f}" for each in zip(*turns, strict=True))
            print(f"| {name} | {workers} | {speeds} |", flush=True)


if __name__ == "__main__":
    main()
