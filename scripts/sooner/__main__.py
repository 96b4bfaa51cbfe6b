"""Races `distsgd start` against the fastest machine alone and against DDP, with an unchanged TRL script.

    PYTHONPATH=scripts python -m sooner WORK --output results/sooner

It needs root, iproute2, Debian's dict-gcide, TRL, and distilgpt2 from Hugging Face. WORK keeps the logs, and the same
command continues with the runs that are missing there.

The link is scaled so that a transfer takes as many steps as with 42M trained parameters and 10.5 s per step.
One row has a full fine-tuning's 764M and 4.1 s instead. DDP divides the script's batch, as `start` does.
The time counts from the first pass to the saved model. All machines are there from the start.
"""

import argparse
import json
import os
import re
import secrets
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from benchmark_join import apart

from sooner.runs import ALONE, LINKS, Run, measure, prepare

SHORTER = 0.25, 0.5, 0.75  # runs alone, which tell what a loss is worth


def runs(steps: int, step_s: float) -> Iterator[Run]:
    fastest, middle, slowest = LINKS
    yield from (Run("alone", round(steps * part), 0) for part in SHORTER)
    yield from (Run(way, steps, 0) for way in [*ALONE][1:])
    yield Run("alone", steps, step_s, fastest)
    yield from (Run("start", steps, step_s, link, slower) for slower in (1, 3) for link in LINKS)
    yield from (Run("start", steps, step_s, link, machines=4) for link in (fastest, middle))
    yield Run("start", steps, step_s, fastest, job="full")
    yield Run("local steps", steps, step_s, middle)
    yield Run("grow", steps, step_s, middle)
    for slower, machines in ((1, 2), (3, 2), (1, 4)):
        timed_steps = {fastest: 12, middle: 6} | ({slowest: 4} if machines == 2 else {})
        yield from (Run("ddp", steps, step_s, link, slower, timed, machines) for link, timed in timed_steps.items())
    yield Run("ddp", steps, step_s, fastest, 1, 4, job="full")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("work", type=Path)
    parser.add_argument("--steps", type=int, default=160, help="of the script (default: 160; at most 512)")
    parser.add_argument("--step-s", type=float, default=1.0, help="on the faster machine (default: 1)")
    parser.add_argument("--only", default="", help="a regular expression for the runs' folders")
    parser.add_argument("--output", type=Path, help="the folder for the rows, the table and the figure")
    options = parser.parse_args()
    os.environ["DISTSGD_SECRET"] = secrets.token_hex(16)
    work = options.work.resolve()
    if not (work / "held_out.json").exists():
        apart(partial(prepare, work))
    rows = []
    for run in runs(options.steps, options.step_s):
        folder = work / re.sub(r"\W+", "-", " ".join(map(str, run)))
        file = folder / "row.json"
        if not file.exists() and re.search(options.only, folder.name):
            shutil.rmtree(folder, ignore_errors=True)
            row = run._asdict() | measure(run, work, folder) | {"load": os.getloadavg()[0]}
            file.write_text(json.dumps(row))
            print(row, flush=True)
        rows += [json.loads(file.read_text())] if file.exists() else []
    if options.output:
        write(rows, options.output)


def write(rows: list[dict[str, object]], folder: Path) -> None:
    """These imports start threads, so they must follow the last fork."""
    import pandas as pd

    from sooner import report

    folder.mkdir(parents=True, exist_ok=True)
    pd.DataFrame(rows).round(4).to_csv(folder / "runs.csv", index=False)
    races = report.judged(pd.DataFrame(rows))
    (folder / "race.md").write_text(report.table(races))
    report.draw(races, folder / "race.png")


if __name__ == "__main__":
    main()
