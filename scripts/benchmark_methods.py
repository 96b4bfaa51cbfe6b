"""Measure each synchronous method's own time per iteration, without gradient, communication and optimizer.

    python scripts/benchmark_methods.py [--cycles 3] [--method sgp k_avg ...]

It uses two gloo processes and ResNet-18 (11.2 million parameters) with batches of 32 CIFAR-sized images. It prints each
method's share of an iteration (target: 1 %), and the cheapest and most expensive of 8 steps. Each step's time is a
median over all cycles. Longer averaging periods are cut to 8 steps, and their last step is weighted by the real period.
"""

from __future__ import annotations

import argparse
import operator
import statistics
import time
from collections.abc import Callable
from typing import Any

import torch
from configuring import configure, options_of
from gloo_processes import run_in_group

from distsgd.core.real.driver import Request, drive
from distsgd.runner.schema import Config
from distsgd.runner.training.components import assemble

SETTINGS = (
    *("nodes=2", "dataset=synthetic", "model=resnet18_cifar", "batch_size=32", "device=cpu", "schedule=constant"),
    *("launcher=local", "dataset.train_samples=6400"),
)
CYCLE = 8


class Timed(Request[Any]):
    """A handle whose waiting is timed."""

    def __init__(self, handle: Any, clock: list[float]) -> None:
        super().__init__(lambda: timed(lambda: drive(handle), clock))
        self.handle = handle

    @property
    def arrived(self) -> bool:
        return bool(self.handle.arrived)


def timed(call: Callable[[], Any], clock: list[float]) -> Any:
    started_s = time.perf_counter()
    value = call()
    clock[0] += time.perf_counter() - started_s
    return value


def own_share(config: Config, cycles: int) -> list[tuple[float, float]]:
    """Return the total seconds and the method's own seconds of each iteration, after a warm-up cycle."""
    parts = assemble(config, torch.device("cpu"))
    worker: Any = parts.worker
    clock = [0.0]
    gradient, exchange, all_reduce, descend = worker.gradient, worker.exchange, worker.all_reduce, worker.descend
    worker.gradient = lambda *a, **k: Timed(gradient(*a, **k), clock)
    worker.exchange = lambda *a, **k: Timed(timed(lambda: exchange(*a, **k), clock), clock)
    worker.all_reduce = lambda *a, **k: Timed(all_reduce(*a, **k), clock)
    worker.descend = lambda *a, **k: timed(lambda: descend(*a, **k), clock)
    rows, steps = [], parts.iterates()
    for _ in range((1 + cycles) * CYCLE):
        clock[0], started_s = 0.0, time.perf_counter()
        next(steps)
        seconds = time.perf_counter() - started_s
        rows.append((seconds, seconds - clock[0]))
    worker.close()
    return rows[CYCLE:]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cycles", type=int, default=3)
    known = options_of("algorithm")
    parser.add_argument("--method", nargs="+", choices=known, default=known)
    arguments = parser.parse_args()
    for method in arguments.method:
        config = configure(f"algorithm={method}", *SETTINGS)
        if config["asynchronous"]:
            continue
        node = config["algorithm"]
        period = max(node.get("period", 0), CYCLE)
        if period > CYCLE:
            node["period"] = CYCLE
        [rows, _] = run_in_group(own_share, 2, config, arguments.cycles)
        steps = [tuple(map(statistics.median, zip(*rows[k::CYCLE], strict=True))) for k in range(CYCLE)]
        shares = [own_s / seconds for seconds, own_s in steps]
        often = [(1 - 1 / period) / (CYCLE - 1)] * (CYCLE - 1) + [1 / period]
        seconds, own_s = (sum(map(operator.mul, column, often)) for column in zip(*steps, strict=True))
        print(
            f"{method:22} own {100 * own_s / seconds:5.2f} % ({100 * min(shares):.2f} to {100 * max(shares):.2f}), "
            f"{1e3 * own_s:5.1f} ms of {1e3 * seconds:.0f}",
            flush=True,
        )


if __name__ == "__main__":
    main()
