"""Warn of runs that look well tuned, but are not."""

import math
from collections.abc import Iterable

from distsgd.runner.report.curves import costs_of_target
from distsgd.runner.report.derived import TUNED_TO, tuned_values
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.metrics import score_written
from distsgd.runner.runs.order import shorten
from distsgd.runner.runs.run import Run

FAR_WORSE = 1.5  # the ratio of a final loss to its target, or of a target to the final top-1


def cautions(rows: list[Row]) -> list[str]:
    """Return the notes for a table of these runs."""
    notes = []
    if relapsed := relapses(row["run"] for row in rows):
        notes.append(f"Caution: {relapsed}.")
    if twin := next((row for row in rows if TUNED_TO in (row.get("provenance") or "")), None):
        conditions = " ".join(f"--where {key}={value:g}" for key, value in tuned_values(twin).items())
        remedy = f"select one by what was chosen, as in {conditions}"
        notes.append(f'The runs marked "{TUNED_TO}" come from different searches with the same settings; {remedy}.')
    return notes


def relapses(runs: Iterable[Run]) -> str:
    """Name the runs that reached the target of their search, and then ended far worse. Return "" if none did."""
    names = []
    for run in filter(_has_relapsed, runs):
        values = run.values
        judged_by = values.get("judged_by") or "top1"
        score = score_written(judged_by, values[judged_by])
        names.append(f"{values['method']} seed {values['seed']} at lr {values['lr']:g}: {score}")
    remedy = "set tuning.by=score to choose the rate by the end, or end them at the target with evaluation.stop_at"
    return f"some runs reached tuning.target, but ended far worse ({shorten(names, 4)}); {remedy}" if names else ""


def _has_relapsed(run: Run) -> bool:
    values = run.values
    target = run.settings.get("tuning.target") if values.get("tuned") else None
    score = values.get(values.get("judged_by") or "top1")
    if target is None or score is None:
        return False
    is_near = score <= FAR_WORSE * target if values.get("judged_by") == "loss" else FAR_WORSE * score >= target
    return not is_near and costs_of_target(run, target)[0]["steps_to_target"] not in (None, math.inf)
