"""Evaluation curves: as one CSV, and folded over seeds for the figures."""

import csv
import io
import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from distsgd.runner.report.derived import tell_apart
from distsgd.runner.runs.divergence import has_diverged, without_scores
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.metrics import SCORES, score_key, top1_key
from distsgd.runner.runs.order import in_order
from distsgd.runner.runs.run import Run, own_scores, read_evaluations

if TYPE_CHECKING:
    from numpy.typing import NDArray

_OF_THE_RUN = (
    *(
        "identity",
        "experiment",
        "algorithm",
        "variant",
        "topology",
        "dataset",
        "model",
        "launcher",
        "nodes",
        "gpus_per_node",
    ),
    *("workers", "batch_size", "global_batch_size", "seed", "cluster", "cost", "failures", "time_as_for"),
    "evaluated_model",
)
OF_SCORES = ("evaluated_model", "judged_by", "bytes_per_token")
"""What of a run tells which scores are its own."""
_OF_THE_EVALUATION = ("epoch", "step", "samples", "clock", "time_s", *SCORES, "loss_centre", "bytes_sent")


@dataclass(frozen=True)
class Curve:
    """The curve of runs that agree in `key`, on their common epochs: arrays of one length, NaN where a run was not."""

    key: tuple[Any, ...]
    epoch: "NDArray[Any]"
    time_s: "NDArray[Any]"  # mean over the runs
    bytes_sent: "NDArray[Any]"  # likewise, by a worker
    mean: "NDArray[Any]"
    low: "NDArray[Any]"
    high: "NDArray[Any]"
    runs: int
    diverged: int  # runs with a value that is not finite


def csv_of(runs: Sequence[Run]) -> tuple[str, list[str]]:
    """Return a CSV with one row per finished run and evaluation, and what could not be read.

    Raises LookupError where no run has an evaluation.
    """
    evaluated, problems = _evaluated(runs)
    out = io.StringIO()
    writer = csv.writer(out, lineterminator="\n")
    writer.writerow([*_OF_THE_RUN, *_OF_THE_EVALUATION])
    for run, rows in evaluated:
        who = [run.values.get(key) for key in _OF_THE_RUN]
        writer.writerows([*who, *map(row.get, _OF_THE_EVALUATION)] for row in rows)
    return out.getvalue(), problems


def folded_curves(runs: Sequence[Run], by: Sequence[str], value: str) -> tuple[list[Curve], list[str]]:
    """Fold the curves of `value` over the runs that agree in `by`; also return what could not be read.

    Curves are interpolated linearly on the union of the runs' epochs, as far as all of them reach.
    Raises LookupError where there is no curve.
    """
    evaluated, problems = _evaluated(runs)
    trained = [run for run in runs if run.summary is not None and not run.timing_only]
    told = tell_apart(run.values for run in trained)  # as tables and labels have them
    known = {run.folder: values for run, values in zip(trained, told, strict=True)}
    groups: dict[tuple[Any, ...], list[list[dict[str, Any]]]] = {}
    for run, rows in evaluated:
        if all(row.get(value) is None for row in rows):
            problems.append(f"{RunFolder(run.folder).evaluations_file}: no {value} in it")
        else:
            groups.setdefault(tuple(known[run.folder].get(key) for key in by), []).append(rows)
    if not groups:
        raise LookupError(f"no finished run has recorded {value}")
    return [_fold(key, groups[key], value) for key in in_order(groups)], problems


Heights = Sequence[tuple[float, float]]
"""(seconds of training, top-1) of a run's evaluations."""


def top1_curve(run: Run) -> tuple[Heights, str | None]:
    """Time and top-1 of the run's own model at each evaluation, none of a broken file; and what is wrong with it."""
    return _score_curve(run, top1_key(run.values.get("evaluated_model")))


def spent_to(run: Run, target: float) -> tuple[float | None, float | None, str | None]:
    """Seconds, and bytes that a worker sent, until the run's own model is first seen at this top-1, or, judged by its
    loss, at no more than this.

    Infinite where it never is, None where there is no evaluation; and what is wrong with those.
    """
    judged_by = run.values.get("judged_by")
    key, sign = score_key(judged_by, run.values.get("evaluated_model")), -1 if judged_by == "loss" else 1
    rows, problem = _faultless_evaluations(run)
    seconds, sent = (
        time_to([(spent, sign * value) for spent, value in _curve_in(rows, each, key)], sign * target)
        for each in ("time_s", "bytes_sent")
    )
    return seconds, sent, problem


def rising_curve(run: Run) -> Heights:
    """Time and score at each evaluation, where more is better: the top-1, or minus the loss of text."""
    judged_by = run.values.get("judged_by")
    curve, _ = _score_curve(run, score_key(judged_by, run.values.get("evaluated_model")))
    return [(seconds, -score if judged_by == "loss" else score) for seconds, score in curve]


def _score_curve(run: Run, key: str) -> tuple[Heights, str | None]:
    evaluations, problem = _faultless_evaluations(run)
    return _curve_in(evaluations, "time_s", key), problem


def _curve_in(evaluations: Sequence[dict[str, Any]], spent: str, key: str) -> Heights:
    rows = [(_number(row.get(spent)), _number(row.get(key))) for row in evaluations]
    return [(spent, value) for spent, value in rows if not math.isnan(spent + value)]


def time_to(curve: Heights, top1: float) -> float | None:
    """Seconds until an evaluation first shows that top-1; inf where none does, None where there is no evaluation."""
    return next((seconds for seconds, value in curve if value >= top1), math.inf) if curve else None


def not_before(curve: Heights, top1: float) -> float | None:
    """Seconds at the last evaluation that does not show that top-1 yet; of a run that never does, its last.

    Between this and `time_to` it was reached, if ever. None where there is no evaluation.
    """
    below = itertools.takewhile(lambda row: row[1] < top1, curve)
    return max((seconds for seconds, _ in below), default=0.0) if curve else None


def mean_height(curve: Heights, part: float = 1.0) -> float | None:
    """The mean over the first `part` of training: how high the learning curve lies.

    It is straight between evaluations, and level before the first. None where there is no evaluation.
    """
    if not curve:
        return None
    end, area = part * curve[-1][0], 0.0
    for (start, low), (stop, high) in itertools.pairwise([(0.0, curve[0][1]), *curve]):
        if start < end:
            reached = min(stop, end)
            there = low + (high - low) * (reached - start) / (stop - start)
            area += (reached - start) * (low + there) / 2
    return area / end


def _fold(key: tuple[Any, ...], group: list[list[dict[str, Any]]], value: str) -> Curve:
    import numpy as np

    epochs, times, sent, values = (
        [np.array([_number(row.get(name)) for row in rows]) for rows in group]
        for name in ("epoch", "time_s", "bytes_sent", value)
    )
    first, last = max(epoch[0] for epoch in epochs), min(epoch[-1] for epoch in epochs)
    grid = np.unique(np.concatenate(epochs))
    grid = grid[(grid >= first) & (grid <= last)]
    if not grid.size:
        raise LookupError(
            "runs of one line have no epoch in common: draw fewer with --where, or tell them apart with --by"
        )
    stack = np.stack([_at(grid, epoch, column) for epoch, column in zip(epochs, values, strict=True)])
    time_s, bytes_sent = (
        np.stack([_at(grid, epoch, column) for epoch, column in zip(epochs, columns, strict=True)]).mean(axis=0)
        for columns in (times, sent)
    )
    diverged = sum(not np.isfinite(column).all() for column in values)
    low, high = stack.min(axis=0), stack.max(axis=0)
    return Curve(key, grid, time_s, bytes_sent, stack.mean(axis=0), low, high, len(group), diverged)


def _at(grid: "NDArray[Any]", epoch: "NDArray[Any]", column: "NDArray[Any]") -> "NDArray[Any]":
    """`column` on the grid; a value that is not finite stays on its epoch and the stretches that touch it."""
    import numpy as np

    return column if np.array_equal(grid, epoch) else np.interp(grid, epoch, column)


def _evaluated(runs: Sequence[Run]) -> tuple[list[tuple[Run, list[dict[str, Any]]]], list[str]]:
    found, problems = [], []
    for run in runs:
        if run.summary is not None and not run.timing_only:
            rows, problem = _whole_evaluations(run)
            for row in rows:
                if has_diverged(row):
                    row |= without_scores(row)
                row |= own_scores(row | {key: run.values.get(key) for key in OF_SCORES})
                row["error"] = None if row["top1"] is None else 1 - row["top1"]
            found += [(run, rows)] if rows else []
            problems += [problem] if problem else []
    if not found:
        raise LookupError("no finished run has an evaluation; `experiments list` shows the runs")
    return found, problems


def _faultless_evaluations(run: Run) -> tuple[list[dict[str, Any]], str | None]:
    """The same as `read_evaluations`, but none of a file with anything wrong in it."""
    rows, problem = _whole_evaluations(run)
    return [] if problem else rows, problem


def _whole_evaluations(run: Run) -> tuple[list[dict[str, Any]], str | None]:
    """The same as `read_evaluations`, but none of a file that ends before training did.

    Earlier runs did not note what had been sent by then: as much of all as of the epochs.
    """
    rows, problem = read_evaluations(run)
    epochs = run.values.get("epochs") or 0
    if rows and rows[-1]["epoch"] < epochs:
        path, ends = RunFolder(run.folder).evaluations_file, rows[-1]["epoch"]
        return [], f"skipped {path}: it ends at epoch {ends:g} of {epochs}; rerun=true makes it again"
    for row in rows:
        if row.get("bytes_sent") is None and epochs:
            row["bytes_sent"] = (run.values.get("bytes_sent") or 0) * row["epoch"] / epochs
    return rows, problem


def _number(value: Any) -> float:
    """A float, NaN for whatever is none or infinite."""
    return float(value) if isinstance(value, int | float) and math.isfinite(value) else math.nan
