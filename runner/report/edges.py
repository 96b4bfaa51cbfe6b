"""Find the tuned values at an edge of those that their search has tried. A better value may lie beyond."""

from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any

from distsgd.runner.report.derived import Frame, tuned_values
from distsgd.runner.report.unfinished import search_of, searches, stand_in
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.finding import runs_in
from distsgd.runner.runs.order import Key, as_meant, shorten
from distsgd.runner.runs.run import Run

EDGE = "(edge)"
_LIMITS = (0, 1)  # most of a method's numbers end there, as a momentum, a share or a period does


def with_edges(frame: Frame) -> Frame:
    """Add `at_edge`, the keys of such values. A search keeps no state, so its trials are read."""

    @cache
    def trials_in(folder: Path, group: str) -> dict[Key, list[Run]]:
        return searches(map(stand_in, runs_in(folder, group)))

    def keys_at_edge(row: Row) -> tuple[str, ...]:
        if not (chosen := tuned_values(row)):
            return ()
        run = row["run"]
        trials = trials_in(run.folder.parent, run.group).get(search_of(run), [])
        if run.settings.get("tuning.seeds") == "same":
            trials = [trial for trial in trials if trial.values["seed"] == run.values["seed"]]
        return tuple(key for key, value in chosen.items() if _is_at_edge(key, value, trials))

    return [row | {"at_edge": keys_at_edge(row)} for row in frame]


def _is_at_edge(key: str, chosen: float, trials: Sequence[Run]) -> bool:
    tried: set[Any] = {(trial.values if key == "lr" else trial.settings).get(key) for trial in trials} - {None}
    is_limit = key != "lr" and chosen in _LIMITS
    return bool(tried) and not is_limit and as_meant(chosen) in (min(tried), max(tried))


def edge_note(frame: Frame) -> list[str]:
    names = shorten([*dict.fromkeys(f"{key} of {row['method']}" for row in frame for key in row["at_edge"])], 4)
    note = f"{EDGE}: the smallest or largest value that the search tried, so a better one may lie beyond ({names})"
    return [f"{note}; set tuning.most_rates=20 or list more values to widen it."] if names else []
