"""Compare simulated and published times per iteration: ResNet-50 on 32 nodes of 8 V100, 10 Gbit/s Ethernet.

    python scripts/benchmark_literature.py

The published times are from the SlowMo paper (results/published/slowmo.csv). Overlap SGP's 271 ms serve as the compute
time. The other times are predicted without tuning, from 102 MB per message, 1.25 GB/s and 50 us of latency. AllReduce
is predicted with and without overlapping the backward pass.
"""

from __future__ import annotations

import csv
from pathlib import Path

from configuring import configure
from rich.console import Console
from rich.table import Table
from timing.simulating import summary_of

PUBLISHED = Path(__file__).resolve().parent.parent / "results" / "published" / "slowmo.csv"
ITERATIONS = 60
RUN = (
    *(
        "launcher=simulated",
        "cluster=10gbe",
        "cost=resnet50_v100",
        "problem=none",
        "nodes=32",
        "epochs=1",
        "device=cpu",
    ),
    f"problem.train_samples={ITERATIONS * 32 * 8 * 32}",
)
METHODS = {  # published name -> (ours, overrides)
    "allreduce": ("allreduce", ()),
    "sgp": ("sgp", ()),
    "osgp": ("sgp overlap=1", ("algorithm.overlap=1",)),
    "local_sgd": ("local_sgd", ("algorithm.period=12",)),
}


NOTES = """\
sgp: one message occupies the wire for 82 ms. The published SGP took 33 ms more than overlap SGP, so that system hid a
part of its messages, or overlap SGP's 271 ms are not all compute; the paper does not tell, so the row stays.
allreduce: with DDP's overlap on ideal links it would beat SGP at this size. The published 420 ms are close to a
reduction that nothing hides. In 2018 the SGP paper had over 5 h for 90 epochs of the same setting, 1.3 s per
iteration. Its all-reduce sent five models per node; cluster=sgp_2018 models that."""


def published_ms() -> dict[str, float]:
    """Return each method's published milliseconds per iteration on ImageNet."""
    with PUBLISHED.open() as file:
        rows = [row for row in csv.DictReader(file) if row["dataset"] == "ImageNet" and row["ms_per_iteration"]]
    return {row["algorithm"]: float(row["ms_per_iteration"]) for row in rows}


def predicted_ms(algorithm: str, *overrides: str) -> float:
    """Time per iteration on the virtual cluster, in ms, after the warm-up."""
    return 1000 * float(summary_of(configure(f"algorithm={algorithm}", *RUN, *overrides))["iteration_time_s"])


def main() -> None:
    title = "time per iteration (ms), ResNet-50, 32 nodes x 8 V100, 10 Gbit/s; 271 ms of compute put in"
    table = Table(title=title)
    for header in ("method", "published", "predicted, with overlap", "error", "without overlap", "error"):
        table.add_column(header, justify="left" if header == "method" else "right")
    for name, measured in published_ms().items():
        label, overrides = METHODS[name]
        algorithm = label.split()[0]
        cells = []
        for overlap in ("true", "false"):
            ms = predicted_ms(algorithm, *overrides, f"cost.overlap_backward={overlap}")
            cells += [f"{ms:.0f}", f"{ms / measured - 1:+.0%}"]
        table.add_row(label, f"{measured:.0f}", *cells)
    console = Console(width=120)
    console.print(table)
    console.print(NOTES, highlight=False)


if __name__ == "__main__":
    main()
