"""Check that `experiments recommend` answers in time on a busy machine, and that repeating it makes progress.

    python scripts/benchmark_deadline.py [--minutes 1] [--busy 4] [--repeats 3] > results/choosing/deadline.md

Other processes spin for the whole time. The command is repeated in one temporary folder.
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from distsgd.core.resources import cores

TASK = "--nodes 4 --bandwidth 1G --seconds 0.1 --parameters 30M dataset=digits"


def row(words: list[str], folder: str) -> list[object]:
    command = [sys.executable, "-c", "from distsgd.runner.experiments import main; main()", *words, "--format", "json"]
    start_s = time.monotonic()
    done = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, text=True, check=True)
    seconds, answer = time.monotonic() - start_s, json.loads(done.stdout)
    runs = len([*Path(folder).rglob("summary.json")])
    return [f"{seconds:.0f}", f"{os.getloadavg()[0]:.1f}", runs, answer["recommendation"]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", default="1")
    parser.add_argument("--busy", type=int, default=4, help="the number of spinning processes")
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--task", default=TASK)
    arguments = parser.parse_args()
    words = ["recommend", "--minutes", arguments.minutes, *shlex.split(arguments.task)]
    print(f"`experiments {shlex.join(words)}` on {cores()} cores, beside {arguments.busy} spinning processes\n")
    print("| call | time (s) | load average | finished runs | answer |\n|--:|--:|--:|--:|---|")
    with TemporaryDirectory() as folder, ExitStack() as stack:
        for _ in range(arguments.busy):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(process.kill)
        for call in range(1, arguments.repeats + 1):
            print(f"| {' | '.join(map(str, [call, *row(words, folder)]))} |", flush=True)


if __name__ == "__main__":
    main()
