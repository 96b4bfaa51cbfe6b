"""Print how much four simulated machines learn per step, by method and period, beside what "auto" expects.

    python scripts/benchmark_periods.py

A run's speed-up is the steps that one machine needs for its loss, divided by its own steps. All have one seed, and the
learning rate that is best on one machine. The rules of "auto" were fitted to these two trainings.
"""

import tempfile
from pathlib import Path

import torch
from configuring import configure

from distsgd.core.choosing import Choice, steps_saved
from distsgd.runner.racing import ladder
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.metrics import score_key
from distsgd.runner.simulator.run import simulate

WORKERS, STEPS, PERIODS = 4, 1024, (8, 32, 128)
COMMON = "experiment=sizes/virtual optimizer=adamw_matrices optimizer.lr=0.003 evaluation.every_steps=100000"
TASKS = {
    "images": "dataset=fashion_mnist dataset.test_samples=2000 batch_size=16 model=mlp model.hidden=[256]",
    "text": "dataset=shakespeare dataset.test_samples=256 dataset.length=32 batch_size=4 "
    "model=gpt model.layers=2 model.heads=2 model.width=64",
}
CHOICES = (
    Choice(),
    *(Choice("sparseloco", "sparse_2bit", period=period) for period in PERIODS),
    *(Choice("diloco", "int4", None, period, None, 0.7, 0.5) for period in PERIODS),
)


def loss_of(task: str, workers: int, steps: int, choice: Choice) -> float:
    typed = f"{COMMON} {task} nodes={workers} steps={steps} schedule.warmup_steps={steps // 8}"
    with tempfile.TemporaryDirectory() as folder:
        simulate(configure(*typed.split(), *choice.words), Path(folder), torch.device("cpu"))
        return float((RunFolder(Path(folder)).summary() or {})[score_key("loss", "mean")])


def main() -> None:
    alone = {
        task: [ladder.Point(steps, 0, 0, loss_of(task, 1, steps, Choice())) for steps in (STEPS, 2 * STEPS, 4 * STEPS)]
        for task in TASKS.values()
    }
    print(f"| settings | {' | '.join(TASKS)} | expected |\n|---|{'--:|' * (len(TASKS) + 1)}")
    for choice in CHOICES:
        found = [
            ladder.at_loss(own, loss_of(task, WORKERS, STEPS, choice)).steps / STEPS for task, own in alone.items()
        ]
        cells = (f"{each:.2f}" for each in (*found, steps_saved(choice, WORKERS, STEPS)))
        print(f"| {' '.join(choice.words)} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
