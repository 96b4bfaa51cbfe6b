"""Times a job that evaluates for 20 % of its time, under `distsgd start --method allreduce` and alone.

    PYTHONPATH=scripts python -m whole_job WORK --output results/speed/whole_job.md

WORK keeps the logs, and the same command continues with the runs that are missing there.
The row with a slow link needs root and iproute2. The scripts mostly sleep, so several runs share the computer.
They all import their packages first, and then begin together.
"""

import argparse
import json
import multiprocessing
import os
import re
import secrets
import shutil
from pathlib import Path
from typing import Any

import torch

from whole_job.runs import Added, measure

KINDS = "trainer", "lightning", "accelerate", "plain"
ENDS = KINDS[0], KINDS[-1]
ALONE = "none"
ROWS = {  # the added machines, the kinds of script, and the goals with Trainer or Lightning, and with the others
    ALONE: (Added(machines=0), KINDS, None),
    "equal": (Added(), KINDS, (1.75, 1.55)),
    "3 times slower": (Added(slower=3), KINDS, (1.2, 1.12)),
    "3 times slower, and comes at 75 %": (Added(slower=3, comes_at=0.75), KINDS, (0.98, 0.98)),
    "5 times slower": (Added(slower=5), ENDS, (0.95, 0.95)),
    "30 times slower": (Added(slower=30), ENDS, (0.95, 0.95)),
    "equal, and needs 10 s for a checkpoint": (Added(disk_s=10), ENDS, (0.95, 0.95)),
    "equal, and sleeps three times for 8 s": (Added(trouble="sleeps"), ENDS, (0.95, 0.95)),
    "equal, and is killed every 15 s": (Added(trouble="is killed"), ENDS, (0.95, 0.95)),
    "three equal ones": (Added(machines=3), ENDS, None),
    "equal, and joins at 25 % over 100 Mbit/s with 60 ms": (Added(comes_at=0.25, is_far=True), ENDS, None),
}
HEAD = "| the added machine | Trainer | Lightning | Accelerate | plain | goal |\n|---|--:|--:|--:|--:|--:|"


def folder_of(work: Path, row: str, kind: str) -> Path:
    return work / re.sub(r"\W+", "-", f"{row} {kind}")


def run(work: Path, row: str, kind: str, epochs: int, barrier: Any) -> None:
    folder = folder_of(work, row, kind)
    shutil.rmtree(folder, ignore_errors=True)
    try:
        result = measure(kind, ROWS[row][0], epochs, folder, barrier.wait)
    except BaseException:
        barrier.abort()
        raise
    (folder / "result.json").write_text(json.dumps(result))


def result_of(work: Path, row: str, kind: str) -> dict[str, Any] | None:
    file = folder_of(work, row, kind) / "result.json"
    return json.loads(file.read_text()) if file.exists() else None


def differences(work: Path, row: str, kind: str) -> tuple[float, float]:
    """Return the largest of the weights, and that of the evaluations' losses, from those of the script alone."""
    ours, alone = (torch.load(folder_of(work, each, kind) / "machine-0/last.pt") for each in (row, ALONE))
    losses = [(result_of(work, each, kind) or {})["losses"] for each in (row, ALONE)]
    weights = max(float((ours[name] - alone[name]).abs().max()) for name in alone)
    return weights, max(abs(one - other) for one, other in zip(*losses, strict=True))


def report(work: Path) -> str:
    alone_s = {kind: found["seconds"] for kind in KINDS if (found := result_of(work, ALONE, kind))}
    lines = [HEAD, f"| none: the script alone takes | {' | '.join(f'{alone_s.get(x, 0):.0f} s' for x in KINDS)} | |"]
    gaps = []
    for row, (_, _, goals) in [*ROWS.items()][1:]:
        results = {kind: found for kind in alone_s if (found := result_of(work, row, kind))}
        cells = [f"{alone_s[kind] / results[kind]['seconds']:.2f}" if kind in results else "" for kind in KINDS]
        gaps += [differences(work, row, kind) for kind in results]
        lines.append(f"| {row} | {' | '.join(cells)} | {' and '.join(map(str, dict.fromkeys(goals or ())))} |")
    weights, losses = (max(each) for each in zip((0.0, 0.0), *gaps, strict=True))
    title = "# Whole jobs under `distsgd start`\n\nEach figure is one run's speed over the script alone."
    same = f"No weight differs from the script's own by more than {weights:.0e}, and no evaluation by {losses:.0e}."
    return "\n\n".join([f"{title} `scripts/whole_job` has the method.", "\n".join(lines), same]) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("work", type=Path)
    parser.add_argument("--epochs", type=int, default=8, help="of 15 s each (default: 8)")
    parser.add_argument("--at-once", type=int, default=6, help="runs (default: 6)")
    parser.add_argument("--only", default="", help="a regular expression for the runs' folders")
    parser.add_argument("--output", type=Path, help="the file for the table")
    options = parser.parse_args()
    os.environ |= {"DISTSGD_SECRET": secrets.token_hex(16), "OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"}
    work = options.work.resolve()
    runs = [(row, kind) for row, (_, kinds, _) in ROWS.items() for kind in kinds if not result_of(work, row, kind)]
    runs = [each for each in runs if re.search(options.only, folder_of(work, *each).name)]
    context = multiprocessing.get_context("fork")
    for start in range(0, len(runs), options.at_once):
        wave = runs[start : start + options.at_once]
        barrier = context.Barrier(len(wave))
        processes = [context.Process(target=run, args=(work, *each, options.epochs, barrier)) for each in wave]
        for process in processes:
            process.start()
        for process in processes:
            process.join()
    print(text := report(work))
    if options.output:
        options.output.write_text(text)


if __name__ == "__main__":
    main()
