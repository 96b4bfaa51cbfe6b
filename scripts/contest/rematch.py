"""Races PowerSGD with rank 16 against rank 8, which was not among its eight settings.

Steps and links run at half the race's pace, so that slower cores keep up.
"""

from itertools import product
from statistics import mean

from contest.rules import ALONE_STEPS, POWER_SGD, SEEDS, Entry, Links, Run
from contest.standings import Standings
from distsgd.core.choosing import Choice

LINKS = Links(1000, slowdown=2)


def rows(standings: Standings) -> list[list[str]]:
    """Return a table of speed-ups. The contestants alternate."""
    steps = {}
    for rank in (8, 16):
        entry = Entry(POWER_SGD, 2 * standings.lr, Choice(compression="power_sgd", rank=rank))
        steps[entry] = standings.steps_for(entry)

    alone = standings.kept.result(Run(standings.alone, ALONE_STEPS // 4, SEEDS[0], LINKS))
    speedups: dict[Entry, list[float]] = {entry: [] for entry in steps}
    for seed, entry in product(SEEDS, steps):
        result = standings.kept.result(Run(entry, steps[entry], seed, LINKS))
        alone_s = standings.alone_steps(result.loss, seed) * alone.seconds / alone.steps_done
        speedups[entry].append(alone_s / result.seconds)
    return [["contestant", "speed-up", "by seed", "predicted", "settings"]] + [
        [
            entry.contestant,
            f"{mean(values):.2f}",
            ", ".join(f"{each:.2f}" for each in values),
            f"{standings.predicted(entry, LINKS):.2f}",
            f"`{entry.settings}`",
        ]
        for entry, values in speedups.items()
    ]
