"""Measure the CPU seconds that each compression takes for 100 MB, on one core and without a network.

    python scripts/benchmark_codecs.py [CHECKOUT] [--codec int8 sign ...] [--write]

A mean is one worker's part of a compressed mean of gradients, among 2 or 8 workers. `encode` and `decode` are for one
message with the whole vector. Each compression has its default settings.

Another checkout takes turns with this one. The table then gives its seconds too, and how many times faster this one is.
--write keeps the table in results/speed/codecs.md, and gives the simulator these times for cost.compress_on=cpu.
"""

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
from pathlib import Path

from timing.benchmarking import machine

from distsgd.core.conf.options import read_option
from distsgd.runner.cluster.codecs import GPU_PASSES, MEASURED

ROOT = Path(__file__).parents[1]
CODECS, MEANS, MESSAGES = [*GPU_PASSES], ["mean_of_2", "mean_of_8"], ["encode", "decode"]


class Checkout:
    """A process that runs the code of one checkout."""

    def __init__(self, path: Path, stack: contextlib.ExitStack) -> None:
        command = [sys.executable, str(ROOT / "scripts/timing/codec_seconds.py")]
        variables = {**os.environ, "PYTHONPATH": str(path.resolve())}
        self.process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=variables)
        )

    def turn(self, codec: str, what: str) -> float:
        assert self.process.stdout is not None
        print(codec, what, file=self.process.stdin, flush=True)
        return float(self.process.stdout.readline() or sys.exit(f"{codec} has failed in {what}; see above"))


def measure(checkouts: list[Checkout], codec: str, what: str, turns: int) -> tuple[float, str]:
    """Return the first checkout's median, and the table's cell."""
    found: dict[Checkout, list[float]] = {each: [] for each in checkouts}
    for turn in range(1 + turns):
        for each in reversed(checkouts) if turn % 2 else checkouts:
            found[each].append(each.turn(codec, what))
    ours, *others = (seconds[1:] for seconds in found.values())  # the first turn allocates the error feedback
    cell = f"{statistics.median(ours):.3f}"
    for theirs in others:
        ratio = statistics.median(old / new for old, new in zip(theirs, ours, strict=True))
        cell += f" ({statistics.median(theirs):.3f}; {ratio:.1f} times)"
    return statistics.median(ours), cell


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkout", type=Path, nargs="?")
    parser.add_argument("--codec", nargs="+", choices=CODECS, default=CODECS)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--write", action="store_true")
    arguments = parser.parse_args()
    if arguments.checkout and not (arguments.checkout / "distsgd" / "__init__.py").is_file():
        parser.error(f"{arguments.checkout} is not a checkout of distsgd; make one with `git worktree add`")
    if arguments.turns < 1:
        parser.error(f"--turns {arguments.turns}: must be 1 or more")
    if arguments.write and {*arguments.codec} != {*CODECS}:
        parser.error("--write needs all compressions; leave out --codec")
    return arguments


def main() -> None:
    arguments, described = parse(), machine()
    other = " In brackets: the other checkout's, and how many times faster this one is." * bool(arguments.checkout)
    header = "| | mean of 2 | mean of 8 | encode | decode |\n|---|--:|--:|--:|--:|"
    table = [f"CPU seconds for 100 MB, medians of {arguments.turns}.{other}\n{described}.\n\n{header}"]
    shipped = [f"# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.\n# {described}."]
    print(table[0], flush=True)
    with contextlib.ExitStack() as stack:
        checkouts = [Checkout(path, stack) for path in (ROOT, arguments.checkout) if path]
        for codec in arguments.codec:
            results = {what: measure(checkouts, codec, what, arguments.turns) for what in MEANS}
            for what in MESSAGES:  # PowerSGD only takes means
                results[what] = (
                    (0, "–") if codec == "power_sgd" else measure(checkouts[:1], codec, what, arguments.turns)
                )
            table.append(f"| {codec} | {' | '.join(cell for _, cell in results.values())} |")
            print(table[-1], flush=True)
            times = ", ".join(f"{what}_s: {seconds:.4f}" for what, (seconds, _) in results.items())
            feedback = read_option("compression", codec, ())[0]["feedback"]
            shipped.append(f"{codec}: {{{times}, feedback: {str(feedback).lower()}}}")
    if arguments.write:
        (ROOT / "results/speed/codecs.md").write_text("\n".join(table) + "\n")
        MEASURED.write_text("\n".join(shipped) + "\n")


if __name__ == "__main__":
    main()
