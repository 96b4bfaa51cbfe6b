"""Measures the CPU seconds that communication adds to a round."""

import statistics
import tempfile
import time
from pathlib import Path

from peers.forks import Forks
from peers.training import Case, Training

SETTLE = 2  # the first steps allocate the optimizer's state


def outer_steps_s(case: Case, rounds: int) -> list[float]:
    """Return the added seconds of each round, as the mean over the processes."""
    with tempfile.TemporaryDirectory() as folder, Forks() as forks:
        started = [forks.start(_timed, case, rank, Path(folder), rounds) for rank in case.ranks]
        return [statistics.mean(each) for each in zip(*map(forks.result, started), strict=True)]


def _timed(case: Case, rank: int, folder: Path, rounds: int) -> list[float]:
    training, period = Training(case, rank, folder), case.row.period

    def steps_s(count: int) -> list[float]:
        seconds, before_s = [], time.process_time()
        for _ in training.steps(0, count):
            training.step(frees_gradients=False)  # new ones may or may not get fresh pages, which hides the rest
            seconds.append(time.process_time() - before_s)
            before_s += seconds[-1]
        return seconds

    plain_s = statistics.median(steps_s(SETTLE + rounds)[SETTLE:])
    training.start()
    rounds = min(rounds, -(-2 * rounds // period))  # long rounds are fewer
    seconds = steps_s(case.warm_steps + rounds * period)[case.warm_steps :]
    return [sum(seconds[at : at + period]) - period * plain_s for at in range(0, len(seconds), period)]
