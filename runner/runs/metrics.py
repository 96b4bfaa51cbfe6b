"""What can be reported of a run: settings, measured values, and how each is written."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

Kind = Literal["text", "count", "accuracy", "share", "seconds", "milliseconds", "bytes", "bytes to", "number"]


@dataclass(frozen=True)
class Metric:
    """A measured value: its header, with the unit it is shown in, and its kind."""

    header: str
    kind: Kind


METRICS = {
    "top1": Metric("top-1 (%)", "accuracy"),  # of whichever model is the run's own to be evaluated
    "top1_mean_model": Metric("top-1, mean model (%)", "accuracy"),
    "top1_workers_mean": Metric("top-1, workers' mean (%)", "accuracy"),
    "top1_workers_std": Metric("top-1, std over workers (%)", "accuracy"),
    "top1_centre": Metric("top-1, centre (%)", "accuracy"),
    "loss": Metric("loss (nats)", "number"),  # likewise
    "perplexity": Metric("perplexity", "number"),
    "bits_per_byte": Metric("bits per byte", "number"),
    "loss_mean_model": Metric("loss, mean model", "number"),
    "loss_workers_mean": Metric("loss, workers' mean", "number"),
    "loss_centre": Metric("loss, centre", "number"),
    "consensus_distance": Metric("consensus distance", "number"),
    "consensus_distance_max": Metric("largest consensus distance", "number"),
    "epoch_time_s": Metric("epoch time (s)", "seconds"),
    "training_time_s": Metric("training time (s)", "seconds"),
    "iteration_time_s": Metric("time per iteration (ms)", "milliseconds"),
    "time_to_target_s": Metric("time to target (s)", "seconds"),  # see --target
    "bytes_to_target": Metric("sent to target", "bytes to"),
    "samples_per_s": Metric("samples per second", "number"),
    "speedup": Metric("speed-up", "number"),  # in samples per second, over the fewest workers of the same method
    "speedup_over_one": Metric("speed-up over one machine", "number"),  # in time to the same score
    "scaling_efficiency": Metric("scaling efficiency (%)", "share"),
    "tokens": Metric("tokens trained on", "count"),
    "iterations": Metric("iterations", "count"),
    "compute_share": Metric("compute (%)", "share"),
    "wait_share": Metric("wait (%)", "share"),
    "data_share": Metric("data (%)", "share"),
    "compute_s": Metric("compute (s)", "seconds"),
    "wait_s": Metric("wait (s)", "seconds"),
    "data_s": Metric("data (s)", "seconds"),
    "bytes_sent": Metric("sent per worker", "bytes"),
    "staleness_mean": Metric("staleness", "number"),
    "restarts": Metric("restarts", "count"),
    "suspended_s": Metric("suspended (s)", "seconds"),
    "diverged_at": Metric("diverged at step", "count"),
}
TO_A_TARGET = {"time_to_target_s", "bytes_to_target"}
"""Values that need a score to aim at."""
SCORES = (
    *("top1_mean_model", "top1_workers_mean", "top1_workers_std", "top1_centre", "loss_mean_model"),
    *("consensus_distance", "consensus_distance_max", "loss_workers_mean"),
)
"""What an evaluation measures; where there is a centre, also `loss_centre`."""
DEFAULT_METRICS = ("epoch_time_s", "compute_share", "wait_share", "data_share", "bytes_sent")
"""Beside the accuracy, and the staleness where any run has some."""

LATE = 0.05
"""Part of their time by which gradients may be late, before that is told."""
EVALUATED = {"mean": "mean model", "workers": "workers' mean", "centre": "centre"}
"""The models whose accuracy a run may be known by (`evaluated_model` of its summary), for people."""

HEADERS = {
    "gpus_per_node": "processes per node",
    "batch_size": "batch per process",
    "global_batch_size": "global batch",
    "evaluated_model": "top-1 of",
}


def top1_key(evaluated_model: str | None) -> str:
    """Where summaries and evaluations hold a run's own top-1."""
    return score_key("top1", evaluated_model)


def score_key(judged_by: str | None, evaluated_model: str | None) -> str:
    """Where summaries and evaluations hold what a run is judged by: its own model's `top1`, or `loss`."""
    of = {"centre": "centre", "workers": "workers_mean"}.get(evaluated_model or "", "mean_model")
    return f"{judged_by or 'top1'}_{of}"


def whose_score(judged_by: object, model: object, dataset: object) -> str:
    """Whose score it is, of which kind: "accuracy of mlp on digits", "loss of gpt on shakespeare"."""
    return f"{'loss' if judged_by == 'loss' else 'accuracy'} of {model} on {dataset}"


def score_written(judged_by: str | None, value: float, places: int = 2) -> str:
    """What a run is judged by, for people.

    >>> score_written("top1", 0.93214), score_written("loss", 1.70312), score_written("top1", math.nan)
    ('top-1 93.21 %', 'loss 1.703', 'diverged')
    """
    if math.isnan(value):
        return "diverged"
    return f"loss {value:.{places + 1}f}" if judged_by == "loss" else f"top-1 {100 * value:.{places}f} %"


def metric_of(key: str) -> Metric:
    """The metric called `key`; a value that only some algorithm writes into its summary is a plain number."""
    return METRICS.get(key) or Metric(key.replace("_", " "), "number")


def header_of(setting: str) -> str:
    """The header of a setting's column."""
    return HEADERS.get(setting, setting.replace("_", " "))


def late_share(summary: Mapping[str, Any]) -> float:
    """By how much the gradients of emulated hosts took longer than they were to take; 0 where nobody would notice.

    >>> late_share({"late_s": 1.0, "compute_s": 5.0}), late_share({"late_s": 0.1, "compute_s": 5.0}), late_share({})
    (0.25, 0.0, 0.0)
    """
    late_s = summary.get("late_s") or 0.0
    asked_s = (summary.get("compute_s") or 0.0) - late_s
    return late_s / asked_s if asked_s > 0 and late_s > LATE * asked_s else 0.0


def written(value: float | str | None, std: float | None, kind: Kind) -> str:
    """`mean ± std` in the unit of `kind`; without `± std` where that is missing or says little (shares, bytes, counts).

    >>> written(0.97224, 0.0028, "accuracy"), written(0.75, None, "share"), written(12_500_000, None, "bytes")
    ('97.22 ± 0.28', '75.0', '12.5 MB')
    >>> written(4.2e9, 3.1e8, "bytes to"), written(math.inf, None, "bytes to")  # until a target: they differ by seed
    ('4.2 GB ± 310 MB', 'never')
    """
    if value is None:
        return "–"
    if isinstance(value, str) or kind == "text":
        return str(value)
    if math.isnan(value):
        return "diverged"
    if value == math.inf and kind in ("seconds", "bytes to"):
        return "never"
    if kind in ("bytes", "bytes to"):
        return bytes_written(value) + (f" ± {bytes_written(std)}" if kind == "bytes to" and std else "")
    if kind == "count":
        return f"{value:g}" if abs(value) < 1e6 else f"{value:.0f}"
    if kind == "share":
        return f"{value * 100:.1f}"
    scale = {"accuracy": 100, "milliseconds": 1000}.get(kind, 1)
    form = ".2f" if kind == "accuracy" else ".2e" if 0 < abs(value * scale) < 1e-3 else f".{_places(value * scale)}f"
    return f"{value * scale:{form}}" + (f" ± {std * scale:{form}}" if std is not None else "")


def bytes_written(count: float) -> str:
    """A number of bytes with three digits and a decimal unit: 512 B, 4.1 kB, 3.28 GB."""
    units = ["B", "kB", "MB", "GB", "TB", "PB"]
    while abs(count) >= 999.5 and len(units) > 1:
        count, units = count / 1000, units[1:]
    return f"{count:.3g} {units[0]}"


def duration(seconds: float) -> str:
    """A time as people read it, in the unit that suits it.

    >>> duration(0.0123), duration(43.45), duration(5000), duration(36000)
    ('0.0123 s', '43.5 s', '83.3 min', '10.0 h')
    """
    if seconds < 120:
        return f"{seconds:.3g} s"
    return f"{seconds / 60:.1f} min" if seconds < 2 * 3600 else f"{seconds / 3600:.1f} h"


def _places(value: float) -> int:
    """Decimal places that leave three significant digits."""
    return max(0, 2 - math.floor(math.log10(abs(value)))) if value and math.isfinite(value) else 2
