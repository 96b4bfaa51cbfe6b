"""Compare a calibrated simulator's time per iteration with the time measured on this machine.

    python scripts/benchmark_calibration.py [--rounds 5] [--output results/simulator/calibration.md]

It runs allreduce, sgp and sgp with overlap=1 on 2 and 4 gloo processes, with a small and a large message.

Each method gets two turns per round. One turn calibrates its compute time, and the other is compared with the
prediction. The simulator only has to predict the waiting, so sgp with overlap=1, which hardly waits, is the easiest
case. Times are medians over the rounds.
"""

from __future__ import annotations

import argparse
import itertools
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from configuring import configure
from real_runs import FLOAT_BYTES, REAL, Round, messages, probe_lengths, take_turns, vector_length
from timing.benchmarking import machine
from timing.simulating import summary_of

from distsgd.runner.cluster.calibration import Spread, cluster_file, fit_compute, fit_link
from distsgd.runner.cluster.links import Link
from distsgd.runner.schema import Config

METHODS = {
    "allreduce": ["algorithm=allreduce"],
    "sgp": ["algorithm=sgp"],
    "sgp overlap=1": ["algorithm=sgp", "algorithm.overlap=1"],
}
MODELS = {
    "lenet, batch 32": ["model=lenet", "batch_size=32"],
    "mlp of 2048, batch 128": ["model=mlp", "model.hidden=[2048]", "batch_size=128"],
}
LOCAL_WORKERS, LOCAL_ITERATIONS = (2, 4), 25
SLEEP_S, SLEEPER_LENGTH = 0.2, 2_000_000
VIRTUAL_ITERATIONS = 300
TARGET = 0.15


@dataclass
class Case:
    """The predicted and measured seconds per iteration of one method on one cluster, for each round."""

    where: str
    workers: int
    work: str
    message_bytes: int
    method: str
    predicted: list[float]
    measured: list[float]

    @property
    def ratios(self) -> np.ndarray:
        ratios: np.ndarray = np.array(self.predicted) / np.array(self.measured)
        return ratios

    def row(self) -> str:
        low, middle, high = self.ratios.min(), float(np.median(self.ratios)), self.ratios.max()
        verdict = "yes" if abs(middle - 1) <= TARGET else "no"
        return (
            f"| {self.where} | {self.workers} | {self.work} | {self.message_bytes / 1e6:.2f} | {self.method} "
            f"| {1e3 * np.median(self.predicted):.2f} | {1e3 * np.median(self.measured):.2f} "
            f"| {middle:.2f} ({low:.2f} to {high:.2f}) | {verdict} |"
        )


TITLE = """# The calibrated clock against this machine: time per iteration

`python scripts/benchmark_calibration.py`, whose docstring has the method; {about}. Medians over the rounds; ratio:
predicted / measured.
"""
HEAD = (
    "| where | workers | work | message (MB) | method | predicted (ms) | measured (ms) | ratio (range) | within 15 % "
    "|\n|---|--:|---|--:|---|--:|--:|--:|---|"
)


def predict(
    choice: list[str],
    workers: int,
    nbytes: int,
    inter: Link,
    compute: Spread,
    reduction: Link | None = None,
) -> float:
    """Simulate a method without gradients, and return its seconds per iteration."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "cluster").mkdir()
        (folder / "cluster/measured.yaml").write_text(cluster_file([], inter, compute, reduction))
        config = configure(
            *choice,
            *("launcher=simulated", "cluster=measured", "problem=none", f"nodes={workers}", "batch_size=1", "epochs=1"),
            *(f"problem.train_samples={workers * VIRTUAL_ITERATIONS}", f"cost.message_bytes={nbytes}", "device=cpu"),
            *("--config-dir", str(folder)),
        )
        return float(summary_of(config)["iteration_time_s"])


def local(workers: int, rounds: int) -> Iterator[Case]:
    """Compare prediction and measurement for local processes."""
    print(f"{workers} processes here", flush=True)
    common = ("dataset=fashion_mnist", "dataset.train_samples=25600", f"nodes={workers}", *REAL)
    configs = {
        f"{work} {method}": configure(*common, *model, *choice)
        for work, model in MODELS.items()
        for method, choice in METHODS.items()
    }
    length = {work: vector_length(configs[f"{work} sgp"]) for work in MODELS}
    probed = {f"{work} sgp": probe_lengths(length[work]) for work in MODELS}
    found = take_turns(configs, probed, rounds=rounds, turns=2, iterations=LOCAL_ITERATIONS)
    for work in MODELS:
        inter, reduction = (
            fit_link(kind, workers, seconds) for kind, seconds in messages(found, f"{work} sgp").items()
        )
        nbytes = FLOAT_BYTES * length[work]
        for method in METHODS:
            predicted, measured = compared(found, f"{work} {method}", METHODS[method], nbytes, inter, reduction)
            yield Case("here", workers, work, nbytes, method, predicted, measured)


def compared(
    rounds: list[Round],
    name: str,
    choice: list[str],
    nbytes: int,
    inter: Link,
    reduction: Link | None = None,
) -> tuple[list[float], list[float]]:
    """For each round, predict the time per iteration from one turn and measure it in the other."""
    # In odd rounds the second turn calibrates, so that a machine that slows down favours neither.
    turns = [(each[name, "run", odd % 2], each[name, "run", 1 - odd % 2]) for odd, each in enumerate(rounds)]
    workers = len(turns[0][0].seconds)
    predicted = [predict(choice, workers, nbytes, inter, fit_compute(one.compute), reduction) for one, _ in turns]
    return predicted, [other.iteration_s for _, other in turns]


def sleeping(workers: int, choice: list[str], seconds: float = SLEEP_S) -> Config:
    """Configure a run whose model sleeps instead of computing."""
    config = configure(*choice, f"nodes={workers}", "batch_size=1", "dataset=digits", *REAL)
    config["model"] = {"_target_": "sleeper.Sleeper", "length": SLEEPER_LENGTH, "seconds": seconds}
    return config


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--output", type=Path, help="write the table there too")
    arguments = parser.parse_args()
    lines = [TITLE.format(about=machine()), HEAD]
    for case in itertools.chain.from_iterable(local(workers, arguments.rounds) for workers in LOCAL_WORKERS):
        lines.append(case.row())
        print(lines[-1], flush=True)
        if arguments.output is not None:
            arguments.output.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
