"""Measure the share of a link's bandwidth that gloo's messages and all-reduces reach on emulated hosts.

    python scripts/link_efficiency.py [--rounds 5] [--output results/simulator/link_efficiency.txt]

The hosts send vectors of 4 and 16 MB around a ring, or all-reduce them. The difference between the two times gives the
bandwidth, without latency or the shaper's initial burst. It includes the all-reduce's copy and division.
conf/cluster/10gbe_gloo.yaml uses the lowest medians.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
from benchmark_calibration import sleeping
from real_runs import messages, take_turns
from timing.benchmarking import machine, require_emulated_hosts

from distsgd.runner.cluster.calibration import equation
from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation.switch import connected

HOSTS, RATES = (2, 4), (5e8, 1e9)
LENGTHS = [1_000_000, 4_000_000]
ITERATIONS = 9  # a probe runs a third of these
HEAD = "link (Mbit/s)  hosts  operation   of the link, median  lowest  highest"


def efficiencies(hosts: int, bits_per_s: float, rounds: int) -> dict[str, list[float]]:
    """Return the share of the bandwidth that each operation reached in each round."""
    with connected(hosts, Link(0.0, bits_per_s / 8), {}, range(hosts)) as names:
        found = take_turns(
            {"sgp": sleeping(hosts, ["algorithm=sgp"])},
            {"sgp": LENGTHS},
            rounds=rounds,
            turns=0,
            iterations=ITERATIONS,
            hosts=names,
        )
    each = [messages([one], "sgp") for one in found]
    return {kind: [bandwidth(kind, hosts, one[kind]) * 8 / bits_per_s for one in each] for kind in each[0]}


def bandwidth(kind: str, hosts: int, seconds: dict[int, float]) -> float:
    """Bytes per second, from the seconds that a short and a long vector take."""
    (short, long), crossing = seconds.items(), equation(kind, hosts, 1)[1]  # link bytes per payload byte
    return crossing * (long[0] - short[0]) / (long[1] - short[1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--output", type=Path, help="write the lines there too")
    arguments = parser.parse_args()
    require_emulated_hosts()
    lines = [
        "What gloo makes of a shaped link: `python scripts/link_efficiency.py`, whose head says how.",
        f"{machine()}, {arguments.rounds} rounds",
        "",
        HEAD,
    ]
    for rate in RATES:
        for hosts in HOSTS:
            for kind, found in efficiencies(hosts, rate, arguments.rounds).items():
                lines.append(
                    f"{rate / 1e6:13.0f}  {hosts:5d}  {kind:10s}  {np.median(found):20.2f}  {min(found):6.2f}  "
                    f"{max(found):7.2f}"
                )
    print("\n".join(lines))
    if arguments.output is not None:
        arguments.output.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
