"""A run has diverged when a loss, or a parameter of any worker, becomes NaN or infinite."""

import math
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Any

LOST = ("loss_mean_model", "consensus_distance", "consensus_distance_max")  # these are null after divergence
SCORES = ("top1", "top5", "loss", "train_loss", "train_top1", "distance_to_optimum")  # their keys begin with these


def has_diverged(scores: Mapping[str, Any]) -> bool:
    """Return whether an evaluation or a summary shows divergence. Both store NaN as null."""
    if scores.get("top1_mean_model") is None:  # nothing was evaluated
        return False
    # The workers' own models are not always evaluated.
    own = () if scores.get("top1_workers_mean") is None else ("loss_workers_mean",)
    return any(key in scores and scores[key] is None for key in (*LOST, *own))


def without_scores(values: Mapping[str, Any]) -> dict[str, Any]:
    """Set all scores to NaN. A diverged network always predicts class 0, and that accuracy would look like a result."""
    scores = {key for key, value in values.items() if key.startswith(SCORES) and value is not None}
    scores |= {*LOST, "loss_centre", "train_loss", "distance_to_optimum", "gradient_norm"}
    return {key: math.nan if key in scores else value for key, value in values.items()}


def diverged_since(evaluations: Sequence[Mapping[str, Any]]) -> int | None:
    """Return the step from which all evaluations show divergence, or None if the last one does not."""
    diverged = list(takewhile(has_diverged, reversed(evaluations)))
    return int(diverged[-1].get("step") or 0) if diverged else None
