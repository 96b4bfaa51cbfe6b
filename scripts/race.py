"""Race one machine, torch's DDP, torchft's DiLoCo and distsgd on four emulated hosts that share no disk.

    python scripts/race.py           # writes the tables and the figure, from the kept runs
    python scripts/race.py tune      # eight settings for each contestant; the machine may be busy
    python scripts/race.py time      # the best ones with three new seeds; it takes 2.5 hours on a quiet machine

The last two make only the runs that results/race/runs.jsonl lacks, so delete it after changing the task. To time all
contestants in one go, first delete its lines that name a link. They need Debian's dict-gcide, and `pip install
torchft 'opentelemetry-sdk==1.39.*'`. results/race/rules.md has the rules.
"""

import argparse
import re
import sys
from contextlib import suppress
from itertools import product
from pathlib import Path

from contest import rematch, report
from contest.kept import Kept, NotRunError, refuse
from contest.rules import CONTESTANTS, LINKS, SEEDS, TUNED, entries
from contest.standings import Standings
from peers import with_torchft
from timing.benchmarking import require_emulated_hosts
from trainings import own_loops
from trainings.auto_tasks import dictionary

ROOT = Path(__file__).parents[1]
KEPT, PAGE = ROOT / "results/race/runs.jsonl", ROOT / "results/race/rules.md"
TIMED_NOTE = """\
[Another page](rules.md) has the rules. For DDP and torchft, the table shows the equivalent settings of distsgd.
`"auto"` and the runs with kills were not tuned, so they have no prediction."""


def run(is_timed: bool) -> None:
    require_emulated_hosts()
    if reason := with_torchft.missing():
        sys.exit(reason)
    own_loops.prepare()
    dictionary()  # the workers inherit it
    standings = Standings(Kept(KEPT))
    for entry in (entry for contestant in TUNED for entry in entries(contestant, standings.lr)):
        standings.steps_saved(entry)
    for seed in SEEDS:
        standings.alone_points(seed)
    for links, seed, contestant in product(LINKS if is_timed else (), SEEDS, CONTESTANTS):  # the contestants alternate
        standings.timed(contestant, links, seed)
    if is_timed:
        rematch.rows(standings)


def show() -> None:
    standings = Standings(Kept(KEPT, refuse))
    if not report.speedups(standings):
        sys.exit(f"{KEPT} has no timed runs; `python scripts/race.py time` makes them")
    print(timed := report.table(report.timed_rows(standings)))
    KEPT.with_name("timed.md").write_text(f"{timed}\n\n{TIMED_NOTE}\n")
    summary = report.table(report.summary_rows(standings))
    PAGE.write_text(re.sub(r"^\| contestant \|.*(\n\|.*)*", summary, PAGE.read_text(), flags=re.MULTILINE))
    with suppress(NotRunError):  # it is run last
        KEPT.with_name("rematch.md").write_text(report.table(rematch.rows(standings)) + "\n")
    KEPT.with_name("tuning.md").write_text(report.table(report.tuning_rows(standings)) + "\n")
    report.figure(standings).savefig(KEPT.with_name("race.png"), dpi=110)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stage", nargs="?", choices=["tune", "time"])
    if stage := parser.parse_args().stage:
        run(is_timed=stage == "time")
    if stage != "tune":
        show()


if __name__ == "__main__":
    main()
