"""Reads and checks a table of measurements, such as results/published/cluster_times.csv."""

import csv
import io
import math
import re
from pathlib import Path
from typing import Any

from distsgd.core.text import read_text
from distsgd.errors import require

METHODS = {"training": "allreduce", "all-reduce": "allreduce", "local steps": "local_sgd", "send": "sgp"}
CLUSTERS = {"tcp": "cloud_10g", "rdma": "cloud_100g"}
CHOICES = {
    "operation": [*METHODS],
    "library": ["nccl", "gloo"],
    "transport": [*CLUSTERS],
    "overlap": ["true", "false"],
    "use": ["chosen", "held out"],
}
COUNTS = ("nodes", "gpus_per_node", "message_bytes", "steps")
OPTIONAL = ("compute_ms", "round_trip_ms", "intra_gbit_s", "broadcast_bytes")
NUMBERS = (*COUNTS, *OPTIONAL, "link_gbit_s", "measured_ms")
NUMBER = re.compile(r"\+?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?", re.IGNORECASE)
Row = dict[str, Any]


def read_rows(path: Path) -> list[Row]:
    text = read_text(path).strip()
    delimiter = max(",;\t", key=text.partition("\n")[0].count)
    reader = csv.DictReader(io.StringIO(text), delimiter=delimiter, restval="", skipinitialspace=True)
    reader.fieldnames = [name.strip().lower() for name in reader.fieldnames or ()]
    for column in ("source", "case", *CHOICES, *(name for name in NUMBERS if name != "broadcast_bytes")):
        require(
            column in reader.fieldnames, path, ..., f"has no column {column}", "copy the header of cluster_times.csv"
        )
    rows = [_checked(row, f"{path}:{reader.line_num}") for row in reader if any(row.values())]
    require(rows, path, ..., "has no rows")
    return rows


def _checked(row: Row, place: str) -> Row:
    extra = any(any(values) for column, values in row.items() if column is None)
    require(not extra, place, ..., "has more values than columns", "put text with commas in quotes")
    row["source"], row["case"] = row["source"].strip(), row["case"].strip()
    for column, allowed in CHOICES.items():
        row[column] = row[column].strip().lower()
        require(row[column] in allowed, f"{place} {column}", row[column], f"must be one of {', '.join(allowed)}")
    for column in NUMBERS:
        text, is_count = row.get(column, "").strip(), column in COUNTS
        if not text and column in OPTIONAL:
            row[column] = None
            continue
        number = float(text) if NUMBER.fullmatch(text) else math.nan
        problem = (
            "must be a positive whole number" if is_count else "must be a positive number such as 2.5, without a unit"
        )
        require(0 < number < math.inf and (number.is_integer() or not is_count), f"{place} {column}", text, problem)
        row[column] = int(number) if is_count else number
    computes = row["operation"] in ("training", "local steps")
    require(row["compute_ms"] or not computes, f"{place} compute_ms", ..., f"is needed for {row['operation']}")
    require(computes or not row["compute_ms"], f"{place} compute_ms", ..., f"must be empty for {row['operation']}")
    return row
