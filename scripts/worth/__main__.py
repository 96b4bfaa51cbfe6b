"""Measures what `split_local_sgd` is worth, on real processes.

    PYTHONPATH=scripts python -m worth held-out

A result's worth is the part of the script's steps with which one machine gets the same loss. 1 is the script's own
result, and at 1 / machines the others were useless. Losses are kept in results/worth, and only missing ones are
computed. It needs Debian's dict-gcide and dataset-fashion-mnist.
"""

import argparse
import json
from collections.abc import Iterator
from pathlib import Path
from statistics import geometric_mean
from typing import Any

import numpy as np
import torch
from gloo_processes import run_in_group

from worth.loop import STEPS, Way, train
from worth.tasks import HELD_OUT, TUNING, Task

RESULTS = Path(__file__).parents[2] / "results" / "worth"
SETS = {"tuning": TUNING, "held-out": HELD_OUT}
LENGTHS = 0.125, 0.5, 0.75, 1, 1.5  # of the runs on one machine. A worth cannot lie outside them
RATES = {"the best rate": 1, "an eighth of the best rate": 1 / 8}
SEEDS = 0, 1
TWO = 1, 1
FOUR = 1, 1, 1, 1
MAIN_WAYS = {
    "2 machines": Way(TWO),
    "2, plain mean": Way(TWO, "local_sgd"),
    "4 machines": Way(FOUR),
    "4, plain mean": Way(FOUR, "local_sgd"),
}
WAYS = MAIN_WAYS | {  # these get only the first seed
    "2, overlap 4": Way(TWO, overlap=4),
    "2, period 2, overlap 1": Way(TWO, period=2, overlap=1),
    "2, period 32": Way(TWO, period=32),
    "2, quotas 3:1": Way((3, 1)),
    "2, whole steps": Way(TWO, whole_steps=True),
    "2, int4": Way(TWO, compression="int4"),
}


def best_rate(task: Task) -> float:
    """Double or halve the rate until both neighbours are worse."""
    losses: dict[float, float] = {}
    best = task.first_lr
    while untried := {best / 2, best, best * 2} - losses.keys():
        losses |= {lr: train(task, lr, SEEDS[0]) for lr in untried}
        best = min(losses, key=losses.__getitem__)
    return best


def losses_of(task: Task, lr: float, way: Way | None, steps: int = STEPS) -> dict[str, list[float]]:
    seeds = SEEDS if way is None or way in MAIN_WAYS.values() else SEEDS[:1]
    return {name: [round(train(task, lr * x, seed, way, steps), 6) for seed in seeds] for name, x in RATES.items()}


def measure(task: Task, ways: list[str], kept: dict[str, Any]) -> Iterator[None]:
    """Add what is missing to `kept`, and yield after each way."""
    train(task, task.first_lr, 0, steps=1)  # so that the processes inherit the data and the pretrained model
    if not kept:
        kept["lr"] = best_rate(task)
        kept["alone"] = [losses_of(task, kept["lr"], None, int(STEPS * length)) for length in LENGTHS]
    for name in ways:
        if name not in kept:
            kept[name] = run_in_group(losses_of, len(WAYS[name].parts), task, kept["lr"], WAYS[name], forks=True)[0]
            yield


def worth_of(kept: dict[str, Any], way: str, rate: str) -> float:
    seeds = len(kept[way][rate])
    alone = np.minimum.accumulate([np.log(each[rate][:seeds]).mean() for each in kept["alone"]])
    return float(np.exp(np.interp(-np.log(kept[way][rate]).mean(), -alone, np.log(LENGTHS))))


def table(results: dict[str, Any], rate: str) -> str:
    lines = [f"| worth at {rate} | geometric mean | {' | '.join(results)} |", "|---|--:|" + "--:|" * len(results)]
    for way in WAYS:
        if all(way in kept for kept in results.values()):
            worths = [worth_of(kept, way, rate) for kept in results.values()]
            lines.append(f"| {way} | **{geometric_mean(worths):.2f}** | {' | '.join(f'{x:.2f}' for x in worths)} |")
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trainings", choices=SETS)
    parser.add_argument("--ways", nargs="+", choices=WAYS, default=[*WAYS], help="the rows to measure (default: all)")
    parser.add_argument("--folder", type=Path, default=RESULTS)
    options = parser.parse_args()
    torch.set_num_threads(1)
    options.folder.mkdir(parents=True, exist_ok=True)
    file = options.folder / f"{options.trainings}.json"
    results = json.loads(file.read_text()) if file.exists() else {}
    for task in SETS[options.trainings]:
        for _ in measure(task, options.ways, results.setdefault(task.name, {})):
            file.write_text(json.dumps(results) + "\n")
    text = "\n".join(table(results, rate) for rate in RATES)
    file.with_suffix(".md").write_text(text)
    print(text)


if __name__ == "__main__":
    main()
