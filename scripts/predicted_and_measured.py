"""Predict every row of results/published/cluster_times.csv with the simulator, and compare it with the measurement.

python scripts/predicted_and_measured.py            # updates the page in results/simulator, and prints more tables
python scripts/predicted_and_measured.py mine.csv   # only prints the predictions for your rows
"""

import argparse
import math
import re
import sys
from contextlib import closing
from copy import deepcopy
from functools import cache
from itertools import cycle
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from configuring import configure
from matplotlib import colormaps
from matplotlib.figure import Figure
from measured_rows import CLUSTERS, METHODS, Row, read_rows

from distsgd.errors import ConfigError
from distsgd.runner.cluster.caveats import FASTEST_TCP
from distsgd.runner.report.formats import csv_cell, markdown_text
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.events.simulation import Simulation

ROOT = Path(__file__).resolve().parents[1]
DATA, PAGE = ROOT / "results/published/cluster_times.csv", ROOT / "results/simulator/predicted_and_measured.md"
OUTPUT = ROOT / "results/simulator/predicted_and_measured"
GBIT = 1e9 / 8


@cache
def _base(method: str, cluster: str) -> Config:
    timing_only = ("launcher=simulated", "problem=none", "cost.message_bytes=1", "batch_size=1")
    return configure(f"algorithm={method}", f"cluster={cluster}", *timing_only)


def predicted_ms(row: Row, textbook: bool = False) -> float:
    """Simulate a row. With `textbook`, use the ideal links and the ring of cluster=10gbe."""
    config = deepcopy(_base(METHODS[row["operation"]], CLUSTERS[row["transport"]]))
    config.update(nodes=row["nodes"], gpus_per_node=row["gpus_per_node"])
    cost, cluster, link = config["cost"], config["cluster"], config["cluster"]["inter"]
    cost.update(message_bytes=row["message_bytes"], overlap_backward=row["overlap"] == "true")
    cost["seconds_per_gradient"] = (row["compute_ms"] or 1e-9) / 1e3
    cluster["reduction"], link["bandwidth"] = "ring" if textbook else row["library"], row["link_gbit_s"] * GBIT
    if textbook:
        link.update(efficiency=1.0, window_bytes=None)
    elif row["transport"] == "tcp":
        link["bandwidth"] = min(link["bandwidth"], FASTEST_TCP)
        if row["library"] == "gloo":
            link["window_bytes"] = _base("sgp", "home_fibre").cluster["inter"]["window_bytes"]
    if row["round_trip_ms"]:
        link["latency_s"] = row["round_trip_ms"] / 2e3
    if row["intra_gbit_s"]:
        cluster["intra"]["bandwidth"] = row["intra_gbit_s"] * GBIT
    if row["operation"] == "local steps":
        config["algorithm"]["period"] = row["steps"]
    simulation = Simulation(config, torch.device("cpu"), row["steps"])
    with closing(simulation):
        simulation.run(lambda worker, x: None)
    broadcast_s: float = row["steps"] * (row["broadcast_bytes"] or 0) / simulation.cluster.network.inter.rate()
    return 1e3 * (simulation.cluster.engine.now + broadcast_s)


def compare(path: Path = DATA) -> pd.DataFrame:
    rows = read_rows(path)
    frame = pd.DataFrame(
        [row | {"predicted_ms": predicted_ms(row), "textbook_ms": predicted_ms(row, True)} for row in rows]
    )
    return frame.assign(ratio=frame.predicted_ms / frame.measured_ms)


def _within(ratios: "pd.Series[float]", error: float) -> str:
    return f"{100 * ((ratios - 1).abs() <= error).mean():.0f} %"


def _table(header: str, alignment: str, rows: list[list[Any]]) -> str:
    cells = ([markdown_text(" ".join(str(cell).split())) for cell in row] for row in rows)
    return "\n".join([f"| {header} |", alignment, *(f"| {' | '.join(row)} |" for row in cells)])


def _shares(groups: dict[str, pd.DataFrame]) -> str:
    rows = [
        [
            name,
            len(each),
            f"{each.ratio.median():.2f}",
            *(_within(each.ratio, error) for error in (0.1, 0.15, 0.25)),
            _within(each.textbook_ms / each.measured_ms, 0.15),
        ]
        for name, each in groups.items()
    ]
    header = "rows | number | median ratio | within 10 % | 15 % | 25 % | textbook, within 15 %"
    return _table(header, "|---" + "|--:" * 6 + "|", rows)


def tables(frame: pd.DataFrame) -> dict[str, str]:
    """Return the tables by name: the page's summary, the accuracy for each source, and the worst rows."""
    held_out, waits = frame.use == "held out", frame.overlap == "false"
    computing = frame.compute_ms.astype(float).fillna(0) * frame.steps / frame.measured_ms
    summary = {
        "all": frame,
        "all without overlap": frame[waits],
        "used for fitting": frame[~held_out],
        "used for fitting, without overlap": frame[~held_out & waits],
        "held out": frame[held_out],
        "held out, without overlap": frame[held_out & waits],
        "held out, at least 15 % communication": frame[held_out & (computing < 0.85)],
    }
    sources = {f"{source} ({use})": rows for (use, source), rows in frame.groupby(["use", "source"])}
    # Rows with the same source and likely reason form a group, which is shown by its worst row.
    by_error = frame.sort_values("ratio", key=lambda ratio: -ratio.map(math.log).abs(), kind="stable")
    worst = [
        [
            row["source"],
            f"{row['case']}; {row['nodes']} nodes, {row['link_gbit_s']:g} Gbit/s",
            f"{row['ratio']:.2f}",
            row["note"] or "not known",
        ]
        for row in by_error.drop_duplicates(["source", "note"]).to_dict("records")
        if abs(row["ratio"] - 1) > 0.25
    ]
    return {
        "summary": _shares(summary),
        "sources": _shares(sources),
        "worst": _table("source | case | ratio | likely reason", "|---|---|--:|---|", worst),
    }


def page(frame: pd.DataFrame) -> str:
    """Return the page with a new table after each marker."""
    new = tables(frame)
    return re.sub(r"(<!-- (\w+) -->\n)(\|.*\n)*", lambda match: f"{match[1]}{new[match[2]]}\n", PAGE.read_text())


def figure(frame: pd.DataFrame) -> Figure:
    drawn = Figure(figsize=(11, 6.6), layout="constrained")
    ends = pd.Series([frame.measured_ms.min() / 3e3, frame.measured_ms.max() / 500])
    colours = cycle(
        [*map(colormaps["tab10"], range(10)), *map(colormaps["tab20b"], (n for n in range(20) if n % 4 < 3))]
    )
    titles = {"chosen": "Rows used for fitting", "held out": "Held-out rows"}
    for axis, (use, title) in zip(drawn.subplots(1, 2), titles.items(), strict=True):
        axis.fill_between(ends, 0.75 * ends, 1.25 * ends, color="0.88", linewidth=0, label="within 25 %")
        for (source, rows), colour, marker in zip(frame[frame.use == use].groupby("source"), colours, cycle("o^s")):
            points, label = (rows.measured_ms / 1e3, rows.predicted_ms / 1e3), str(source).replace("$", r"\$")
            axis.scatter(*points, 16, color=colour, marker=marker, alpha=0.85, label=label)
        axis.set(xscale="log", yscale="log", xlim=ends, ylim=ends, xlabel="measured (s)", ylabel="predicted (s)")
        axis.set_title(title)
        axis.legend(frameon=False, fontsize=8, loc="upper center", bbox_to_anchor=(0.5, -0.12), ncols=3)
    return drawn


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="?", type=Path, help="a CSV file with your own measurements")
    own = parser.parse_args().rows
    try:
        frame = compare(own or DATA)
    except (ConfigError, OSError) as error:
        sys.exit(str(error))
    shown = [
        "source",
        "case",
        "library",
        "transport",
        "nodes",
        "link_gbit_s",
        "round_trip_ms",
        "measured_ms",
        "predicted_ms",
        "ratio",
    ]
    frame[shown].round(3).map(csv_cell).to_csv(sys.stdout if own else OUTPUT.with_suffix(".csv"), index=False)
    if own is None:
        PAGE.write_text(page(frame))
        figure(frame).savefig(OUTPUT.with_suffix(".png"), dpi=130)
        print(*tables(frame).values(), sep="\n\n")


if __name__ == "__main__":
    main()
