"""The speed-up over one machine: how much sooner a run reaches the same score."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import cache
from itertools import pairwise
from typing import Any

from distsgd.runner.report.curves import Heights, rising_curve
from distsgd.runner.runs.run import Run

_TASK = (
    *("experiment", "dataset", "data_fingerprint", "model"),
    *("launcher", "device", "gpus_per_node", "cost", "time_as_for"),
)
_TASK_SETTINGS = ("dataset.", "model.", "problem.", "cost.", "cluster.compute.seconds=", "threads_per_worker=")
NOTE = (
    "Speed-up over one machine: the time of the best run with nodes=1, divided by this run's, until both have the "
    "best score that both reach. Times between evaluations are interpolated."
)
UNKNOWN = (
    "A run has no speed-up if no run with nodes=1 has its data, model and length, or if the first evaluation came "
    "too late to tell (set evaluation.every_steps)."
)


def speedups(runs: Sequence[Run]) -> list[float | None] | None:
    """The speed-up of each finished run; None unless one machine and several have trained on the same task.

    A run is compared with the one-machine run that scores best, with the same seed if there is one.
    """
    alone: dict[tuple[Any, ...], list[int]] = defaultdict(list)
    for index, run in enumerate(runs):
        if run.values.get("nodes") == 1 and not run.timing_only:
            alone[_task(run)].append(index)
    if not alone or not any(run.values.get("nodes") != 1 and _task(run) in alone for run in runs):
        return None

    @cache
    def curve(index: int) -> Heights:
        return rising_curve(runs[index]) if runs[index].values["diverged_at"] is None else []

    @cache
    def baseline(task: tuple[Any, ...], seed: int) -> Heights:
        def merit(index: int) -> tuple[bool, float]:
            return runs[index].values.get("seed") == seed, _best(curve(index))

        candidates = [index for index in alone.get(task, []) if curve(index)]
        return curve(max(candidates, key=merit)) if candidates else []

    return [speedup(curve(index), baseline(_task(run), run.values.get("seed"))) for index, run in enumerate(runs)]


def speedup(curve: Heights, alone: Heights) -> float | None:
    """How many times sooner `curve` reaches the best score that both curves reach; None where that is not known.

    >>> speedup([(1, 0.5), (3, 0.9)], alone=[(2, 0.5), (8, 0.7)])
    4.0
    """
    if not curve or not alone:
        return None
    score = min(_best(curve), _best(alone))
    seconds, seconds_alone = _seconds_to(score, curve), _seconds_to(score, alone)
    return seconds_alone / seconds if seconds and seconds_alone else None


def _best(curve: Heights) -> float:
    return max(score for _, score in curve)


def _seconds_to(score: float, curve: Heights) -> float | None:
    """None if the first evaluation is beyond the score already."""
    if curve[0][1] >= score:
        return curve[0][0] if curve[0][1] == score else None
    (before_s, below), (after_s, above) = next(pair for pair in pairwise(curve) if pair[1][1] >= score)
    return before_s + (after_s - before_s) * (score - below) / (above - below)


def _task(run: Run) -> tuple[Any, ...]:
    """What two runs must share to be compared: data, model, length and the kind of machine."""
    settings = str(run.values.get("settings") or "").split(", ")
    length = next((each for each in settings if each.startswith(("steps=", "tokens="))), run.values.get("epochs"))
    return (*map(run.values.get, _TASK), length, *(each for each in settings if each.startswith(_TASK_SETTINGS)))
