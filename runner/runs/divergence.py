"""A run has diverged when a loss, or a parameter of any worker, becomes NaN or infinite, or its loss ends blown up."""

import math
from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile
from typing import Any

from distsgd.runner.runs.metrics import has_accuracy

GROWTH = 1000  # a loss has blown up at so many times its first value, or at this value if the first is below 1
_LOSSES = ("loss_mean_model", "loss_workers_mean", "loss_centre")
LOST = ("loss_mean_model", "consensus_distance", "consensus_distance_max")  # these are null after divergence
SCORES = ("top1", "top5", "loss", "train_loss", "train_top1", "distance_to_optimum")  # their keys begin with these


def has_diverged(scores: Mapping[str, Any]) -> bool:
    """Return whether an evaluation or a summary shows divergence. Both store NaN as null."""
    if scores.get("top1_mean_model") is None:  # nothing was evaluated
        return False
    # The workers' own models are not always evaluated.
    own = () if scores.get("top1_workers_mean") is None else ("loss_workers_mean",)
    return any(key in scores and scores[key] is None for key in (*LOST, *own))


def blown_up_since(summary: Mapping[str, Any], evaluations: Callable[[], Sequence[Mapping[str, Any]]]) -> int | None:
    """Return the step from which a finished run's loss is blown up, or None if it does not end so.

    The first evaluation may be blown up already. So a first cross-entropy counts at most as that of a guess.
    """
    if _loss(summary) <= GROWTH or summary.get("trial"):  # a search ends its trials by a rule of its own
        return None
    rows = evaluations() or [summary]
    most_at_first = 10 if has_accuracy(summary) and not summary.get("own_loss") else 1e15
    limit = GROWTH * min(max(_loss(rows[0]), 1), most_at_first)
    return _since(rows, lambda row: _loss(row) > limit)


def _loss(scores: Mapping[str, Any]) -> float:
    return max(abs(scores.get(key) or 0.0) for key in _LOSSES)


def as_scored(evaluations: Sequence[Mapping[str, Any]], diverged_at: int | None) -> list[dict[str, Any]]:
    """Return a run's evaluations, without the scores of those since it has diverged."""
    since = math.inf if diverged_at is None else diverged_at
    return [without_scores(x) if has_diverged(x) or (x.get("step") or 0) >= since else {**x} for x in evaluations]


def without_scores(values: Mapping[str, Any]) -> dict[str, Any]:
    """Set all scores to NaN. A diverged network always predicts class 0, and that accuracy would look like a result."""
    scores = {key for key, value in values.items() if key.startswith(SCORES) and value is not None}
    scores |= {*LOST, "loss_centre", "train_loss", "distance_to_optimum", "batch_gradient_norm", "full_gradient_norm"}
    return {key: math.nan if key in scores else value for key, value in values.items()}


def diverged_since(evaluations: Sequence[Mapping[str, Any]]) -> int | None:
    """Return the step from which all evaluations show divergence, or None if the last one does not."""
    return _since(evaluations, has_diverged)


def _since(evaluations: Sequence[Mapping[str, Any]], holds: Callable[[Mapping[str, Any]], bool]) -> int | None:
    last = list(takewhile(holds, reversed(evaluations)))
    return int(last[-1].get("step") or 0) if last else None
