"""Measure how many steps a method saves on 17 small trainings, written as users write them.

    python scripts/benchmark_learning.py tuned       # the trainings on which you may try out changes
    python scripts/benchmark_learning.py held-out    # the others. Use them only to judge the final version

Each makes only the runs that results/learning/runs.jsonl lacks. After changing sparseloco or "auto", add --again.
They need Debian's dict-gcide and dataset-fashion-mnist, and download two models of under 60 MB from Hugging Face.
"""

import argparse
import os
from pathlib import Path

import torch
from suite import held_out, tuned
from suite.kept import Kept
from suite.ways import OTHERS, OURS

KEPT = Path(__file__).parents[1] / "results/learning/runs.jsonl"
HALVES = {"tuned": (tuned.TRAININGS, (0, 1)), "held-out": (held_out.TRAININGS, (2, 3, 4))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("half", choices=HALVES)
    parser.add_argument("--again", action="store_true", help='repeat the runs of sparseloco and "auto"')
    parser.add_argument("--only-others", action="store_true", help='leave out sparseloco and "auto"')
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))  # with more workers than cores, this is a third faster
    kept, (trainings, seeds) = Kept(KEPT, may_train=True), HALVES[arguments.half]
    if arguments.again:
        kept.forget(OURS, trainings)
    for training in trainings:
        for way in OTHERS if arguments.only_others else OTHERS + OURS:
            speedups = [kept.speedup(training, end.loss, seeds) for end in kept.together(training, way, seeds)]
            print(f"{training.name}, {way.name}:", *(f"{each:.2f}" for each in speedups), flush=True)


if __name__ == "__main__":
    main()
