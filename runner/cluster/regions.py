"""The links between AWS regions, from the measured pairs in results/published/cluster_times.csv."""

import csv
import itertools
from dataclasses import replace
from functools import cache
from importlib.resources import files
from typing import Any

from distsgd.core.conf.build import nearest
from distsgd.runner.cluster.links import Link
from distsgd.runner.errors import require

KEY, SOURCE = "cluster.regions", "Yuan, AWS regions"


@cache
def measured_pairs() -> dict[tuple[str, ...], tuple[float, float]]:
    """Return the round-trip time in seconds and the bytes per second, by (sender's region, receiver's region)."""
    with files("distsgd").joinpath("published/cluster_times.csv").open(encoding="utf-8-sig") as file:
        rows = [row for row in csv.DictReader(file) if row["source"] == SOURCE]
    return {
        tuple(row["case"].lower().split(" to ")): (
            float(row["round_trip_ms"]) / 1e3,
            1e3 * float(row["message_bytes"]) / float(row["measured_ms"]),
        )
        for row in rows
    }


def region_links(regions: Any, nodes: int, inter: Link) -> dict[tuple[int, int], Link]:
    """Return the links if node i is in `regions[i]`. Each gets the window that gives its measured rate."""
    if regions is None:
        return {}
    require(isinstance(regions, list), KEY, regions, "must be a list, e.g. [virginia,tokyo]")
    known = sorted({region for pair in measured_pairs() for region in pair})
    for region in regions:
        require(region in known, KEY, regions, f"there are no measurements for {region}", nearest(str(region), known))
    require(len({*regions}) == len(regions), KEY, regions, "names a region twice, but each holds one node")
    require(nodes <= len(regions), KEY, regions, f"has fewer regions than nodes={nodes}", "add regions or remove nodes")
    links = {}
    for source, target in itertools.permutations(range(nodes), 2):
        round_trip_s, rate = measured_pairs()[regions[source], regions[target]]
        links[source, target] = replace(inter, latency_s=round_trip_s / 2, window_bytes=rate * round_trip_s)
    return links
