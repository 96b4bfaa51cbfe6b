"""Compare the simulator with two papers that list the bandwidth needed for a given utilisation.

    python scripts/published_bandwidth.py        # writes results/simulator/published_bandwidth.md

The papers round up to a logarithmic grid of 50 bandwidths from 0.1 to 1,000 Gbit/s. They do not say how many bits per
parameter cross a link, so the script takes the best-fitting number for each model. Near 100 %, the papers need less
for DiLoCo, as if it overlapped the backward pass, and more for AllReduce.
"""

from __future__ import annotations

import bisect
import csv
from collections.abc import Sequence
from pathlib import Path

from distsgd.runner.planning.clock import Asked
from distsgd.runner.planning.methods import on_cluster
from distsgd.runner.report.formats import Cell, Column, Table, markdown

ROOT = Path(__file__).parents[1]
SHARES = ("50", "80", "90", "95", "99")
PRINTED = [10 ** (-1 + 4 * place / 49) for place in range(50)]  # Gbit/s
BITS = (8, 9, 10, 10.7, 11, 12, 13, 14, 16)
LARGE = {"B": 1e9}


def steps_of(row: dict[str, str], bits: float) -> list[int]:
    """Return the grid position of the simulated bandwidth for each utilisation."""
    parameters = float(row["architecture"][:-1]) * LARGE[row["architecture"][-1]]
    method = row["method"].partition(",")[0]
    typed = [
        *(
            "nodes=2",
            "gpus_per_node=1",
            "cluster=10gbe",
            "cluster.inter.latency_s=0",
            f"cost.seconds_per_gradient={row['seconds_per_step']}",
        ),
        f"cost.message_bytes={round(parameters * bits / 8)}",  # a ring of two sends exactly this much
    ]
    [(_, config)] = on_cluster(typed, [method])
    asked = Asked(config, int(row["H"]) if method == "diloco" else None)
    return [bisect.bisect_left(PRINTED, 8e-9 * asked.needed(int(share) / 100)) for share in SHARES]


def place_of(printed: str) -> int:
    return min(range(len(PRINTED)), key=lambda place: abs(PRINTED[place] / float(printed) - 1))


def main() -> None:
    with (ROOT / "results/published/bandwidth.csv").open() as file:
        rows = [row for row in csv.DictReader(file) if not row["method"].startswith("streaming")]
    cells, met, near, every = [], 0, 0, 0
    for architecture in dict.fromkeys(row["architecture"] for row in rows):
        mine = [row for row in rows if row["architecture"] == architecture]
        printed = [[place_of(row[f"gbit_s_{share}"]) for share in SHARES] for row in mine]
        tried = {bits: [steps_of(row, bits) for row in mine] for bits in BITS}
        bits = min(BITS, key=lambda each: distance(printed, tried[each]))
        for row, theirs, ours in zip(mine, printed, tried[bits], strict=True):
            told = [
                f"{float(row[f'gbit_s_{share}']):g} / {PRINTED[min(place, 49)]:.3g}"
                for share, place in zip(SHARES, ours, strict=True)
            ]
            cells.append([Cell(value) for value in (architecture, bits, row["method"], int(row["H"]), *told)])
            met += sum(a == b for a, b in zip(theirs, ours, strict=True))
            near += sum(abs(a - b) == 1 for a, b in zip(theirs, ours, strict=True))
            every += len(ours)
    columns = [
        Column("model", "model"),
        Column("bits", "bits a parameter", "number"),
        Column("method", "method"),
        Column("H", "H", "count"),
    ]
    columns += [Column(share, f"{share} %") for share in SHARES]
    notes = [f"Printed / ours, in Gbit/s. Of {every} values {met} are the same, {near} the next one up or down."]
    title = "Bandwidth needed for a given utilisation: published and simulated"
    text = markdown(Table(title, columns, cells, notes))
    (ROOT / "results/simulator/published_bandwidth.md").write_text(text, encoding="utf-8")
    print(text)


def distance(printed: Sequence[Sequence[int]], ours: Sequence[Sequence[int]]) -> int:
    return sum(abs(a - b) for one, other in zip(printed, ours, strict=True) for a, b in zip(one, other, strict=True))


if __name__ == "__main__":
    main()
