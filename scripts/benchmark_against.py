"""Compare the speed of every method with another checkout of distsgd, on real processes and in the simulator.

    python scripts/benchmark_against.py CHECKOUT [--pairs 21] [--method sgp diloco ...]

Each checkout keeps two processes alive. The checkouts take turns of at most 0.1 s, so both see the same machine load.
The model is small and has few samples per step, so that the time of the method and of the runtime shows.

processes  16 steps of two gloo processes. Asynchronous methods have no common steps, so they are only simulated.
simulator  16 steps of two virtual workers, in one thread.
timing     32 steps of 16 virtual workers without gradients.

Longer averaging periods are cut to 8 steps. Each value is the median ratio of this checkout's time to the other's.
Methods that the other checkout lacks are left out. To see the noise, compare this checkout with itself.
"""

import argparse
import contextlib
import gc
import itertools
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import torch
import torch.distributed as dist
from configuring import configure, options_of
from timing.simulating import run_and_close

from distsgd.runner.machine.memory import keep_freed_memory
from distsgd.runner.schema import Config
from distsgd.runner.training.components import assemble
from distsgd.runner.training.simulation import Simulation

STEPS, PERIOD, METHODS_PER_PROCESS = 16, 8, 5
DATA = "dataset=synthetic dataset.shape=[1,28,28] dataset.train_samples=1024 dataset.test_samples=8"
MODEL = f"{DATA} model=mlp model.hidden=[256] batch_size=16 schedule=constant"
CASES = {
    "processes": f"{MODEL} launcher=local device=cpu nodes=2 steps=100000",
    "simulator": f"{MODEL} launcher=simulated launcher.threads=1 device=cpu nodes=2 gpus_per_node=1 steps={STEPS}",
    "timing": "problem=none cost=resnet50_v100 launcher=simulated nodes=16 gpus_per_node=1 steps=32",
}
CPU = torch.device("cpu")


def config_of(case: str, method: str) -> Config:
    config = configure(f"algorithm={method}", *CASES[case].split())
    if config["algorithm"].get("period", 0) > PERIOD:
        config["algorithm"]["period"] = PERIOD
    return config


def turns(case: str, method: str) -> Iterator[float]:
    """Yield the seconds of one turn after the other."""
    config = config_of(case, method)
    if case == "processes":
        parts = assemble(config, CPU)
        with contextlib.closing(parts.worker):
            steps = parts.iterates()
            while True:
                dist.barrier()
                start_s = time.perf_counter()
                for _ in range(STEPS):
                    next(steps)
                yield time.perf_counter() - start_s
    while True:
        yield run_and_close(Simulation(config, CPU))


def serve(store: str, rank: int) -> None:
    """Take a turn for each line `case method` of the input, and print its seconds."""
    torch.set_num_threads(1)
    keep_freed_memory()
    gc.freeze()  # otherwise a collection of everything that was imported would hit some turns
    dist.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=2)
    for line, requests in itertools.groupby(sys.stdin):
        for _, seconds in zip(requests, turns(*line.split()), strict=False):
            print(seconds, flush=True)
    dist.destroy_process_group()


class Checkout:
    """Two processes that run the code of one checkout."""

    def __init__(self, path: Path, stack: contextlib.ExitStack) -> None:
        store = f"{stack.enter_context(tempfile.TemporaryDirectory())}/store"
        variables = {**os.environ, "PYTHONPATH": str(path.resolve()), "GLOO_SOCKET_IFNAME": "lo"}
        commands = ([sys.executable, __file__, "--serve", store, str(rank)] for rank in range(2))
        self.ranks = [
            subprocess.Popen(each, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=variables)
            for each in commands
        ]
        for rank in self.ranks:
            stack.enter_context(rank)
            stack.callback(rank.kill)

    def turn(self, case: str, method: str) -> float:
        ranks = self.ranks if case == "processes" else self.ranks[:1]
        for rank in ranks:
            print(case, method, file=rank.stdin, flush=True)
        answers = [rank.stdout.readline() for rank in ranks if rank.stdout]
        if not all(answers):
            sys.exit(f"{method} has failed in the case {case}; see above")
        return max(map(float, answers))


def ratio(ours: Checkout, theirs: Checkout, case: str, method: str, pairs: int) -> float:
    ratios = []
    for pair in range(1 + pairs):
        seconds = {each: each.turn(case, method) for each in ((ours, theirs) if pair % 2 else (theirs, ours))}
        ratios.append(seconds[ours] / seconds[theirs])
    return statistics.median(ratios[1:])  # the first pair warms up


def rows(other: Path, methods: list[str], pairs: int) -> Iterator[tuple[str, dict[str, float]]]:
    """Yield each method's ratios. A process can be a few percent off for its whole life, so new ones take over."""
    for at in range(0, len(methods), METHODS_PER_PROCESS):
        with contextlib.ExitStack() as stack:
            ours, theirs = Checkout(Path(__file__).parents[1], stack), Checkout(other, stack)
            for method in methods[at : at + METHODS_PER_PROCESS]:
                cases = [*CASES][1:] if config_of("simulator", method)["asynchronous"] else CASES
                yield method, {case: ratio(ours, theirs, case, method, pairs) for case in cases}


def show(name: str, ratios: dict[str, float]) -> None:
    print(f"{name:24}" + "".join(f"{ratios[case]:11.2f}" if case in ratios else " " * 11 for case in CASES), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=Path)
    parser.add_argument("--pairs", type=int, default=21)
    known = options_of("algorithm")
    parser.add_argument("--method", nargs="+", choices=known, default=known, metavar="METHOD")
    arguments = parser.parse_args()
    if not (arguments.checkout / "distsgd" / "__init__.py").is_file():
        parser.error(f"{arguments.checkout} is not a checkout of distsgd; make one with `git worktree add`")
    methods = [each for each in arguments.method if (arguments.checkout / f"conf/algorithm/{each}.yaml").exists()]
    columns = defaultdict(list)
    print(" " * 24 + "".join(f"{case:>11}" for case in CASES))
    for method, ratios in rows(arguments.checkout, sorted({*methods}), arguments.pairs):
        show(method, ratios)
        for case, value in ratios.items():
            columns[case].append(value)
    show("median", {case: statistics.median(values) for case, values in columns.items()})
    show("lowest", {case: min(values) for case, values in columns.items()})
    show("highest", {case: max(values) for case, values in columns.items()})


if __name__ == "__main__":
    if sys.argv[1:2] == ["--serve"]:
        serve(sys.argv[2], int(sys.argv[3]))
    else:
        main()
