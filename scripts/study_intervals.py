"""Measure what intervals, overlap and PowerSGD cost in learning. The rules of "auto" are fitted to these runs.

    python scripts/study_intervals.py  # adds the runs that results/choosing/intervals.csv lacks, and compares the rules

The simulated machines use the learning rate that is best on one. A run's speed-up is the steps that one machine
needs for its loss, divided by its own steps.
"""

import csv
from collections.abc import Iterator
from pathlib import Path

import torch
from configuring import configure
from timing.simulating import summary_of

from distsgd.core.choosing import Choice, steps_saved
from distsgd.runner.racing import ladder
from distsgd.runner.runs.metrics import score_key

KEPT = Path(__file__).parents[1] / "results/choosing/intervals.csv"
WORKERS, LENGTHS = 4, (256, 1024, 4096)
COMMON = "experiment=sizes/virtual optimizer=adamw_matrices optimizer.lr=0.003 evaluation.every_steps=100000"
TASKS = {
    "images": "dataset=fashion_mnist dataset.test_samples=2000 batch_size=16 model=mlp model.hidden=[256]",
    "text": "dataset=shakespeare dataset.test_samples=256 dataset.length=32 batch_size=4 "
    "model=gpt model.layers=2 model.heads=2 model.width=64",
}
ON_TWO = Choice(), Choice("sparseloco", "sparse_2bit", period=8), Choice("diloco", "int4", None, 8, None, 0.7, 0.5)


def choices(steps: int) -> Iterator[Choice]:
    yield Choice()
    if steps == max(LENGTHS):  # these runs only check the rules
        yield from (Choice("sparseloco", "sparse_2bit", period=period) for period in (8, 32))
        yield Choice("diloco", "int4", None, 32, None, 0.7, 0.8)
        return
    yield from (Choice(compression="power_sgd", rank=rank) for rank in (4, 16))
    for period in (each for each in (2, 8, 32, 128) if 8 * each <= steps):
        yield Choice("local_sgd", "int4", period=period)
        yield Choice("sparseloco", "sparse_2bit", period=period)
        for momentum in (0.5, 0.8) if period in (8, 32) else (0.5,):
            yield Choice("diloco", "int4", None, period, None, 0.7, momentum)
            yield Choice("streaming_diloco", "int4", None, period, max(1, period // 4), 0.7, momentum)


def loss_of(task: str, workers: int, steps: int, choice: Choice) -> float:
    """Return a run's held-out loss. Train only if it is not kept."""
    key = [task, str(workers), str(steps), " ".join(choice.words)]
    for *known, loss in csv.reader(KEPT.read_text().splitlines()):
        if known == key:
            return float(loss)
    typed = f"{COMMON} {TASKS[task]} nodes={workers} steps={steps} schedule.warmup_steps={steps // 8}"
    found = round(float(summary_of(configure(*typed.split(), *choice.words))[score_key("loss", "mean")]), 5)
    with KEPT.open("a") as file:
        print(*key, found, sep=",", file=file)
    return found


def speedup(task: str, steps: int, choice: Choice, workers: int = WORKERS) -> float:
    alone = [ladder.Point(each, 0, 0, loss_of(task, 1, each, Choice())) for each in (steps, 2 * steps, 4 * steps)]
    return ladder.at_loss(alone, loss_of(task, workers, steps, choice)).steps / steps


def main() -> None:
    torch.set_num_threads(1)
    print("workers", "steps", *TASKS, "rules", "settings", sep="\t")
    runs = [(WORKERS, steps, choice) for steps in LENGTHS for choice in choices(steps)]
    for workers, steps, choice in [*runs, *((2, 1024, choice) for choice in ON_TWO)]:
        found = *(speedup(task, steps, choice, workers) for task in TASKS), steps_saved(choice, workers, steps)
        settings = " ".join(choice.words).replace("algorithm.", "")
        print(workers, steps, *(f"{each:.2f}" for each in found), settings, sep="\t")


if __name__ == "__main__":
    main()
