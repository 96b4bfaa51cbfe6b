"""Print the statistical efficiency of `split_local_sgd` and `step_ahead` in five tiny trainings, on real processes.

    PYTHONPATH=scripts python -m efficiency

The efficiency is the share of the script's steps with which one machine gets the same loss. 1 is the script's own
result, and at 1 / machines the others were useless. It ends with the table by which "auto" chooses.
It takes about 20 minutes, and needs Debian's dict-gcide and dataset-fashion-mnist.
"""

import multiprocessing
import os
import tempfile
from itertools import pairwise
from statistics import geometric_mean

import numpy as np
import torch
import torch.distributed as dist

from efficiency.loop import STEPS, Way, train
from efficiency.tasks import TASKS, Task

LENGTHS = 0.125, 0.5, 0.75, 1, 1.5  # of the runs on one machine. An efficiency cannot lie outside them
USUAL_RATES, HIGH_RATE = (1, 1 / 8), 3  # times the best one
SEEDS = 0, 1
MAIN_WAYS = [
    Way(machines, method, bits=bits)
    for machines in (2, 4)
    for method, bits in (("split_local_sgd", 8), ("local_sgd", 8), ("step_ahead", 4))
]
OTHER_WAYS = [  # these get only the first seed
    Way(2, overlap=4),
    Way(2, period=32),
    *(Way(machines, "step_ahead", bits=bits) for machines in (2, 4) for bits in (2, 3, 8)),
]
Cell = tuple[Way, float]  # and a rate


def best_rate(task: Task) -> float:
    """Double or halve the rate until both neighbours are worse."""
    losses: dict[float, float] = {}
    best = task.first_lr
    while untried := {best / 2, best, best * 2} - losses.keys():
        losses |= {lr: train(task, lr, SEEDS[0]) for lr in untried}
        best = min(losses, key=losses.__getitem__)
    return best


def on_machine(rank: int, folder: str, task: str, lr: float, way: Way) -> list[float]:
    dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=way.machines)
    losses = [train(TASKS[task], lr, seed, way) for seed in (SEEDS if way in MAIN_WAYS else SEEDS[:1])]
    dist.destroy_process_group()
    return losses


def losses_of(task: str, lr: float, way: Way) -> list[float]:
    """Return a loss for each seed. The processes inherit the data and the pretrained model."""
    with tempfile.TemporaryDirectory() as folder, multiprocessing.get_context("fork").Pool(way.machines) as pool:
        return pool.starmap(on_machine, [(rank, folder, task, lr, way) for rank in range(way.machines)], 1)[0]


def efficiencies(task: str) -> dict[Cell, float]:
    """The high rate counts only if the script's longer runs end better. Otherwise no length stands for a loss."""
    best, found = best_rate(TASKS[task]), {}
    for rate in *USUAL_RATES, HIGH_RATE:
        lr, ways = best * rate, MAIN_WAYS + OTHER_WAYS
        alone = np.log([[train(TASKS[task], lr, seed, steps=int(STEPS * each)) for seed in SEEDS] for each in LENGTHS])
        if rate == HIGH_RATE:
            learns = all(later < earlier for earlier, later in pairwise(alone.mean(1)[: LENGTHS.index(1) + 1]))
            ways = [way for way in MAIN_WAYS if learns and way.method == "step_ahead"]
        for way in ways:
            logs = np.log(losses_of(task, lr, way))
            lowest = np.minimum.accumulate(alone[:, : len(logs)].mean(1))
            found[way, rate] = float(np.exp(np.interp(-logs.mean(), -lowest, np.log(LENGTHS))))
    return found


def main() -> None:
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    torch.set_num_threads(1)
    found, means = [*map(efficiencies, TASKS)], {}
    print(f"| {' | '.join(Way._fields)} | rate | geometric mean | {' | '.join(TASKS)} |")
    print("|---" * (len(Way._fields) + 2 + len(TASKS)) + "|")
    for cell in dict.fromkeys(cell for each in found for cell in each):
        means[cell] = geometric_mean(each[cell] for each in found if cell in each)
        cells = (f"{each[cell]:.2f}" if cell in each else "" for each in (means, *found))
        print(f"| {' | '.join([*map(str, cell[0]), f'{cell[1]:g}', *cells])} |")
    print("\nmethod,bits,machines,worth")
    for way in MAIN_WAYS + OTHER_WAYS:
        if way.method != "local_sgd" and way == Way(way.machines, way.method, bits=way.bits):
            print(way.method, way.bits, way.machines, f"{min(means[way, rate] for rate in USUAL_RATES):.3f}", sep=",")


if __name__ == "__main__":
    main()
