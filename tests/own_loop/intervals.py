"""Read results/choosing/intervals.csv, the runs to which the rules of "auto" are fitted."""

import csv
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

from distsgd.core.choosing import Choice

KEPT = Path(__file__).parents[2] / "results/choosing/intervals.csv"
WORKERS, LENGTHS, TASKS = 4, (256, 1024, 4096), ("images", "text")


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


def loss_of(task, workers, steps, choice):
    key = [task, str(workers), str(steps), " ".join(choice.words)]
    return next(float(loss) for *known, loss in csv.reader(KEPT.read_text().splitlines()) if known == key)


def speedup(task, steps, choice):
    """Return how many times more steps one machine needs. Its loss is taken as linear in their logarithm."""
    loss = loss_of(task, WORKERS, steps, choice)
    alone = [(factor, loss_of(task, 1, factor * steps, Choice())) for factor in (1, 2, 4)]
    (factor, high), (_, low) = next((pair for pair in pairwise(alone) if pair[1][1] <= loss), alone[-2:])
    return factor * 2 ** min(3.0, max(-20.0, (high - loss) / (high - low)))
