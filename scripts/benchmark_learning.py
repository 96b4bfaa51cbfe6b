"""Measure how many steps a method saves on 25 small trainings, written as users write them.

    python scripts/benchmark_learning.py             # prints the kept runs, and updates the manual and the figure
    python scripts/benchmark_learning.py tuned       # runs the trainings on which you may try out changes
    python scripts/benchmark_learning.py seen        # runs more of them, which were held out once
    python scripts/benchmark_learning.py held-out    # runs the others. Use them only to judge a final version
    python scripts/benchmark_learning.py low-rate    # runs seven of them with 1/32 of their best learning rate
    python scripts/benchmark_learning.py rules       # runs many settings on the tuned ones, beside the rules of "auto"

The last five make only the runs that results/learning/runs.jsonl lacks. After changing sparseloco or "auto", add
--again. They need Debian's dict-gcide and dataset-fashion-mnist, and download two small models from Hugging Face.
"""

import argparse
import os
from pathlib import Path

import torch
from suite import report
from suite.halves import HALVES, TUNED, Half
from suite.kept import Kept
from suite.ways import BESIDE, OURS, STUDIED, way_of

ROOT = Path(__file__).parents[1]
KEPT, PAGE = ROOT / "results/learning/runs.jsonl", ROOT / "results/learning/tables.md"


def run(half: Half, again: bool) -> None:
    kept = Kept(KEPT, may_train=True)
    kept.forget(OURS if again else (), half.trainings)
    for training in half.trainings:
        for way in (*OURS, *BESIDE):
            speedups = report.speedups(kept, half, training, way)
            print(f"{training.name}, {way.name}:", *(f"{each:.2f}" for each in speedups), flush=True)


def check_rules(again: bool) -> None:
    kept = Kept(KEPT, may_train=True)
    kept.forget([way_of(each) for each in STUDIED if again and each.method == "sparseloco"], TUNED.trainings)
    print(table := report.table(report.rule_rows(kept)))
    KEPT.with_name("rules.md").write_text(table + "\n")


def show() -> None:
    kept = Kept(KEPT)
    PAGE.write_text(report.with_tables(PAGE.read_text(), kept))
    report.figure(kept).savefig(KEPT.with_name("learning.png"), dpi=110)
    print(report.all_tables(kept), end="\n\n")
    print(f"Wrote {PAGE} and {KEPT.with_name('learning.png')}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stage", nargs="?", choices=[*HALVES, "rules"])
    parser.add_argument("--again", action="store_true", help='repeat the runs of sparseloco and "auto"')
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))  # with more workers than cores, this is a third faster
    if arguments.stage is None:
        show()
    elif arguments.stage == "rules":
        check_rules(arguments.again)
    else:
        run(HALVES[arguments.stage], arguments.again)


if __name__ == "__main__":
    main()
