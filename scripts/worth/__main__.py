"""Measures what `split_local_sgd` and `step_ahead` are worth, on real processes.

    PYTHONPATH=scripts python -m worth held-out

A result's worth is the part of the script's steps with which one machine gets the same loss. 1 is the script's own
result, and at 1 / machines the others were useless. Losses are kept in results/worth, and only missing ones are
computed. The held-out worths also go into the table by which "auto" chooses.
It needs Debian's dict-gcide and dataset-fashion-mnist.
"""

import argparse
import json
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from statistics import geometric_mean
from typing import Any

import numpy as np
import torch
from gloo_processes import run_in_group

from distsgd.split_batch.lockstep.worths import MEASURED
from worth.loop import STEPS, Way, train
from worth.tasks import HELD_OUT, TUNING, Task

RESULTS = Path(__file__).parents[2] / "results" / "worth"
SETS = {"tuning": TUNING, "held-out": HELD_OUT}
LENGTHS = 0.125, 0.5, 0.75, 1, 1.5  # of the runs on one machine. A worth cannot lie outside them
RATES = {"the best rate": 1, "an eighth of the best rate": 1 / 8, "three times the best rate": 3}
*USUAL_RATES, HIGH_RATE = RATES
BRACKETS = "\nIn brackets, and not in the mean: at this rate, some longer run of the script alone ends worse.\n"
SEEDS = 0, 1
TWO = 1, 1
FOUR = 1, 1, 1, 1
MAIN_WAYS = {
    "2 machines": Way(TWO),
    "2, plain mean": Way(TWO, "local_sgd"),
    "4 machines": Way(FOUR),
    "4, plain mean": Way(FOUR, "local_sgd"),
    "2, step_ahead": Way(TWO, bits=4),
    "4, step_ahead": Way(FOUR, bits=4),
    '2, as "auto"': Way(TWO, bits=4, may_leave=True),
    '4, as "auto"': Way(FOUR, bits=4, may_leave=True),
}
WAYS = MAIN_WAYS | {  # these get only the first seed
    "2, overlap 4": Way(TWO, overlap=4),
    "2, period 2, overlap 1": Way(TWO, period=2, overlap=1),
    "2, period 32": Way(TWO, period=32),
    "2, quotas 3:1": Way((3, 1)),
    "2, whole steps": Way(TWO, whole_steps=True),
    "2, int4": Way(TWO, compression="int4"),
    **{f"{len(each)}, step_ahead, {bits} bits": Way(each, bits=bits) for each in (TWO, FOUR) for bits in (2, 3, 8)},
    "2, step_ahead, quotas 3:1": Way((3, 1), bits=4),
}
ASSUMED = {name: way for name, way in WAYS.items() if way in (Way(TWO, bits=way.bits), Way(FOUR, bits=way.bits))}


def best_rate(task: Task) -> float:
    """Double or halve the rate until both neighbours are worse."""
    losses: dict[float, float] = {}
    best = task.first_lr
    while untried := {best / 2, best, best * 2} - losses.keys():
        losses |= {lr: train(task, lr, SEEDS[0]) for lr in untried}
        best = min(losses, key=losses.__getitem__)
    return best


def rates_of(way: Way) -> list[str]:
    return [*RATES] if way.bits and way in MAIN_WAYS.values() else USUAL_RATES


def losses_of(task: Task, lr: float, way: Way | None, rates: list[str], steps: int = STEPS) -> dict[str, list[float]]:
    seeds = SEEDS if way is None or way in MAIN_WAYS.values() else SEEDS[:1]
    return {name: [round(train(task, lr * RATES[name], seed, way, steps), 6) for seed in seeds] for name in rates}


def measure(task: Task, ways: list[str], kept: dict[str, Any]) -> Iterator[None]:
    """Add what is missing to `kept`, and yield after each way."""
    train(task, task.first_lr, 0, steps=1)  # so that the processes inherit the data and the pretrained model
    if not kept:
        kept["lr"] = best_rate(task)
        kept["alone"] = [{} for _ in LENGTHS]
    for length, alone in zip(LENGTHS, kept["alone"], strict=True):
        alone |= losses_of(task, kept["lr"], None, [each for each in RATES if each not in alone], int(STEPS * length))
    for name in ways:
        if name not in kept:
            way = WAYS[name]
            kept[name] = run_in_group(losses_of, len(way.parts), task, kept["lr"], way, rates_of(way), forks=True)[0]
            yield


def still_learns(kept: dict[str, Any], rate: str) -> bool:
    """Return whether the script's longer runs end better. Otherwise no number of steps stands for a loss."""
    losses = [np.log(each[rate]).mean() for each in kept["alone"]]
    return all(later < earlier for earlier, later in pairwise(losses[: LENGTHS.index(1) + 1]))


def worth_of(kept: dict[str, Any], way: str, rate: str) -> float:
    seeds = len(kept[way][rate])
    alone = np.minimum.accumulate([np.log(each[rate][:seeds]).mean() for each in kept["alone"]])
    return float(np.exp(np.interp(-np.log(kept[way][rate]).mean(), -alone, np.log(LENGTHS))))


def table(results: dict[str, Any], rate: str) -> str:
    lines = [f"| worth at {rate} | geometric mean | {' | '.join(results)} |", "|---|--:|" + "--:|" * len(results)]
    for way in WAYS:
        if all(rate in kept.get(way, ()) for kept in results.values()):
            worths = {name: worth_of(kept, way, rate) for name, kept in results.items()}
            counted = {name for name, kept in results.items() if rate != HIGH_RATE or still_learns(kept, rate)}
            cells = (f"{x:.2f}" if name in counted else f"({x:.2f})" for name, x in worths.items())
            mean = f"**{geometric_mean(worths[name] for name in counted):.2f}**" if counted else ""
            lines.append(f"| {way} | {mean} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n" + BRACKETS * (rate == HIGH_RATE)


def assumed(results: dict[str, Any]) -> str:
    """Return the table of "auto". Each worth is that of the worse one of the usual rates."""
    lines = ["method,bits,machines,worth"]
    for name, way in ASSUMED.items():
        worth = min(geometric_mean(worth_of(kept, name, rate) for kept in results.values()) for rate in USUAL_RATES)
        lines.append(f"{'step_ahead' if way.bits else way.method},{way.bits or 8},{len(way.parts)},{worth:.3f}")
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
    if file == RESULTS / "held-out.json" and all(name in kept for name in ASSUMED for kept in results.values()):
        MEASURED.write_text(assumed(results))
    print(text)


if __name__ == "__main__":
    main()
