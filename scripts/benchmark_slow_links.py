"""Measure how much compression and overlap gain on 100 Mbit/s links.

    python scripts/benchmark_slow_links.py [--rounds 5] [--output results/speed/slow_links.txt]

It uses 4 emulated hosts, an 8 MB model and 50 ms of sleep as compute. The methods take turns, and the simulator
predicts them as in `benchmark_calibration.py`. Times are medians over the rounds, with their range.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
from benchmark_calibration import SLEEPER_LENGTH, compared, sleeping
from real_runs import EXCHANGE, FLOAT_BYTES, Round, messages, take_turns
from timing.benchmarking import require_emulated_hosts

from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation.switch import connected

HOSTS, BITS_PER_S, SLEEP_S = 4, 1e8, 0.05
EACH_STEP = {
    "allreduce": ["algorithm=allreduce"],
    **{f"allreduce, {name}": ["algorithm=allreduce", f"compression={name}"] for name in ("int8", "int4", "top_k")},
}
PERIOD = 30
IN_BLOCKS = {
    "streaming_diloco, waiting": ["algorithm=streaming_diloco", f"algorithm.period={PERIOD}", "algorithm.overlap=0"],
    "streaming_diloco": ["algorithm=streaming_diloco", f"algorithm.period={PERIOD}", "algorithm.overlap=12"],
}


def told(values: list[float], unit: str = "") -> str:
    return f"{np.median(values):.3g}{unit} ({min(values):.3g} to {max(values):.3g})"


def measured(methods: dict[str, list[str]], rounds: int, iterations: int) -> tuple[list[Round], list[str]]:
    """Run all rounds and return one line per method."""
    configs = {name: sleeping(HOSTS, choice, SLEEP_S) for name, choice in methods.items()}
    [first, *_] = methods
    with connected(HOSTS, Link(0.0, BITS_PER_S / 8), {}, range(HOSTS)) as hosts:
        found = take_turns(configs, {first: [1]}, rounds=rounds, turns=2, iterations=iterations, hosts=hosts)
    [latency_s] = messages(found, first)[EXCHANGE].values()
    link, nbytes = Link(latency_s, BITS_PER_S / 8), FLOAT_BYTES * SLEEPER_LENGTH
    lines = []
    for name, choice in methods.items():
        predicted, taken = compared(found, name, choice, nbytes, link)
        ratios = [one / other for one, other in zip(predicted, taken, strict=True)]
        lines.append(
            f"{name}: {told([1e3 * each for each in taken], ' ms')} an iteration; predicted / measured {told(ratios)}"
        )
    return found, lines


def ratio(rounds: list[Round], one: str, other: str, what: str) -> str:
    """Summarise the means over all iterations and processes."""
    found = []
    for each in rounds:
        mine, theirs = (
            np.mean([getattr(each[name, "run", turn], what).mean() for turn in range(2)]) for name in (one, other)
        )
        found.append(float(mine / theirs))
    return told(found)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--output", type=Path, help="write the lines there too")
    arguments = parser.parse_args()
    require_emulated_hosts()
    rounds, lines = measured(EACH_STEP, arguments.rounds, 5)
    lines += [f"{name} / allreduce: {ratio(rounds, name, 'allreduce', 'seconds')}" for name in list(EACH_STEP)[1:]]
    rounds, more = measured(IN_BLOCKS, arguments.rounds, PERIOD)
    waits = ratio(rounds, "streaming_diloco", "streaming_diloco, waiting", "waits")
    lines += [*more, f"waits of streaming_diloco with overlap / without: {waits}"]
    text = "\n".join(lines)
    print(text)
    if arguments.output is not None:
        arguments.output.write_text(text + "\n")


if __name__ == "__main__":
    main()
