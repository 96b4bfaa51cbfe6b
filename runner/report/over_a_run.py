"""Values that sum up a run's evaluations: `top1_best`, or `top1_last5` for the mean of the last five."""

import math
from collections.abc import Iterable

from distsgd.runner.errors import require
from distsgd.runner.report.curves import scored_evaluations
from distsgd.runner.runs.metrics import NAME_A_DIRECTION, direction_of, over_a_run
from distsgd.runner.runs.run import Run


def value_of(run: Run, key: str) -> float | None:
    """Return None if the run has no curve of this value. The mean is NaN if the run has diverged."""
    name, count = over_a_run(key)
    remedy = f"use {name}_last5, the mean of the last five, or {NAME_A_DIRECTION}"
    require(count or direction_of(name), key, ..., f"neither more nor less {name} is known to be better", remedy)
    rows = scored_evaluations(run)[0] if run.summary is not None and not run.timing_only else []
    curve = [row[name] for row in rows if row["epoch"] > 0 and row.get(name) is not None]
    if not curve:
        return None
    if count:
        return sum(curve[-count:]) / len(curve[-count:])
    return max(filter(math.isfinite, curve), key=lambda value: direction_of(name) * value, default=math.nan)


def notes_on(keys: Iterable[str]) -> list[str]:
    """Explain the values of this kind among `keys`."""
    best = "Best is each run's best evaluation. The scored samples also choose it, so it is too optimistic."
    last = "Last {0} is the mean of each run's last {0} evaluations, or of all if it has fewer."
    counts = dict.fromkeys(count for key in keys for name, count in [over_a_run(key)] if name != key)
    return [last.format(count) if count else best for count in counts]
