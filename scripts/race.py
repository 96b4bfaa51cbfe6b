"""Race one machine, torch's DDP, torchft's DiLoCo and distsgd on four emulated hosts that share no disk.

    python scripts/race.py tune      # eight settings for each contestant; the machine may be busy
    python scripts/race.py time      # the best ones with three new seeds; it takes hours on a quiet machine

Both make only the runs that results/race/runs.jsonl lacks, and print a table. They need Debian's dict-gcide, and
`pip install torchft 'opentelemetry-sdk==1.39.*'`.

A GPT with a million parameters trains on a dictionary. A sleep lengthens each step, and the links are scaled, so that
sending the model takes as many steps as for GPT 125M on an A100. With kills, a worker dies every three minutes of that
cluster's time, for half a minute. Host 0 holds the meeting place and never dies, and neither does the one machine.
PowerSGD is at a disadvantage: with the same rank, it sends a larger share of a small model than of a large one.
"""

import argparse
import sys
from collections.abc import Iterator
from pathlib import Path

from contest.kept import Kept
from contest.rules import AUTO, DDP, FIXED, LINKS, POWER_SGD, SEEDS, TORCHFT, entries
from contest.standings import Standings
from peers import with_torchft
from timing.benchmarking import require_emulated_hosts
from trainings import own_loops
from trainings.auto_tasks import dictionary

KEPT = Path(__file__).parents[1] / "results/race/runs.jsonl"
TUNED = FIXED, POWER_SGD, TORCHFT, DDP


def tuning_rows(standings: Standings) -> Iterator[list[str]]:
    links = [each for each in LINKS if not each.kills]
    tried = [entry for contestant in TUNED for entry in entries(contestant, standings.alone.lr)]
    yield ["contestant", "settings", "speed-up in steps", *(f"predicted at {each}" for each in links)]
    for entry, saved in [(entry, standings.steps_saved(entry)) for entry in tried]:
        speedups = saved, *(standings.predicted(entry, each) for each in links)
        yield [entry.contestant, entry.settings, *(f"{each:.2f}" for each in speedups)]


def timed_rows(standings: Standings) -> Iterator[list[str]]:
    cells = [(contestant, links) for links in LINKS for contestant in (AUTO, *TUNED)]
    by_seed = [[standings.measured(*cell, seed) for cell in cells] for seed in SEEDS]  # so the contestants alternate
    yield ["links", "contestant", "settings", *(f"speed-up with seed {seed}" for seed in SEEDS), "predicted"]
    for (contestant, links), *speedups in zip(cells, *by_seed, strict=True):
        entry, found = standings.best(contestant, links), (f"{each:.2f}" if each else "stopped" for each in speedups)
        predicted = "" if contestant == AUTO or links.kills else f"{standings.predicted(entry, links):.2f}"
        yield [str(links), contestant, entry.settings, *found, predicted]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stage", choices=["tune", "time"])
    rows_of = {"tune": tuning_rows, "time": timed_rows}[parser.parse_args().stage]
    require_emulated_hosts()
    if reason := with_torchft.missing():
        sys.exit(reason)
    own_loops.prepare()
    dictionary()  # the workers inherit it
    header, *rows = rows_of(Standings(Kept(KEPT)))
    for row in (header, ["---"] * len(header), *rows):
        print(f"| {' | '.join(row)} |")


if __name__ == "__main__":
    main()
