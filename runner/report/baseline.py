"""The speed-up over one machine: how much sooner a run reaches the same score."""

from collections import defaultdict
from collections.abc import Sequence
from functools import cache
from itertools import pairwise

from distsgd.runner.report.curves import Heights, rising_curves
from distsgd.runner.runs.order import Key
from distsgd.runner.runs.run import Run

_TASK = ("experiment", "dataset", "data_fingerprint", "model")
_MACHINE = ("launcher", "device", "gpu", "gpus_per_node", "cost", "time_as_for")
_TASK_SETTINGS = ("dataset.", "model.", "problem.", "cost.", "cluster.compute.seconds=", "threads_per_worker=")
_PREFERRED = ("input_fingerprint", "code", "seed")
NOTE = (
    "Speed-up over one machine compares a run with the best run on one node: how many times sooner does it reach the "
    "best score that both reach? Times between evaluations are interpolated."
)
UNKNOWN = (
    "A run has no speed-up if no run with nodes=1 has its data, model, length and modelled time per sample, or if "
    "the first evaluation came too late (set evaluation.every_steps)."
)


def speedups(runs: Sequence[Run]) -> list[float | None]:
    """Compare each run with the best one-machine run of its task, preferably one with the same code and seed.

    Return [] unless some task was run both on one machine and on several.
    """
    alone = defaultdict(list)
    for index, run in enumerate(runs):
        if run.values.get("nodes") == 1 and not run.timing_only:
            alone[_task(run)].append(index)
    if not alone or not any(run.values.get("nodes") != 1 and _task(run) in alone for run in runs):
        return []
    curves = [_curve(run) if _task(run) in alone else [] for run in runs]

    @cache  # many runs of a sweep share a baseline
    def baseline(task: Key, preferred: Key, sample_s: float | None) -> Heights:
        candidates = [index for index in alone[task] if curves[index] and runs[index].seconds_per_sample == sample_s]
        for key, value in zip(_PREFERRED, preferred, strict=True):
            candidates = [index for index in candidates if runs[index].values.get(key) == value] or candidates
        return max((curves[index] for index in candidates), key=_best, default=[])

    return [
        speedup(curve, baseline(_task(run), tuple(map(run.values.get, _PREFERRED)), run.seconds_per_sample))
        for curve, run in zip(curves, runs, strict=True)
    ]


def speedup(curve: Heights, alone: Heights) -> float | None:
    """Return how many times sooner `curve` reaches the best score that both curves reach, or None if that is unknown.

    >>> speedup([(1, 0.5), (3, 1.0)], alone=[(2, 0.5), (8, 0.75)])
    4.0
    """
    if not curve or not alone:
        return None
    score = min(_best(curve), _best(alone))
    seconds, seconds_alone = _seconds_to(score, curve), _seconds_to(score, alone)
    return seconds_alone / seconds if seconds and seconds_alone else None


def _curve(run: Run) -> Heights:
    [curve], _ = rising_curves(run, run.values.get("judged_by"), "time_s")
    return curve if run.values["diverged_at"] is None else []


def _best(curve: Heights) -> float:
    return max(score for _, score in curve)


def _seconds_to(score: float, curve: Heights) -> float | None:
    """Interpolate the time to a score. Return None if the first evaluation already exceeds it."""
    if curve[0][1] >= score:
        return curve[0][0] if curve[0][1] == score else None
    (before_s, below), (after_s, above) = next(pair for pair in pairwise(curve) if pair[1][1] >= score)
    return before_s + (after_s - before_s) * (score - below) / (above - below)


def _task(run: Run) -> Key:
    """Return what two runs must share to be compared: data, model, length and the kind of machine."""
    settings = str(run.values.get("settings") or "").split(", ")
    length = next((each for each in settings if each.startswith(("steps=", "tokens="))), run.values.get("epochs"))
    return *map(run.values.get, _TASK + _MACHINE), length, *(x for x in settings if x.startswith(_TASK_SETTINGS))
