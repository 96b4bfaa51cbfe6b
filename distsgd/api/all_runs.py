"""`distsgd.runs`: the runs of a results folder as a DataFrame."""

import os
import re
import warnings
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import pandas as pd

from distsgd.core.conf.letters import PERIODS
from distsgd.errors import as_typed, require
from distsgd.runner.commands.options import settled
from distsgd.runner.report.tables import LISTED
from distsgd.runner.report.unfinished import reason_of
from distsgd.runner.request.from_python import import_path, plain
from distsgd.runner.request.request import Setting
from distsgd.runner.request.typed import TOP, built_in_options
from distsgd.runner.runs.differences import differing
from distsgd.runner.runs.finding import TRIAL_KEYS, configured_values, find_runs, is_equal, is_trial
from distsgd.runner.runs.order import natural_order
from distsgd.runner.runs.run import Run

FIRST = ("identity", "status", "method", "nodes", "seed", "dataset", "model", "top1", "loss", "training_time_s")
ALWAYS = [key for key in LISTED if key not in ("updated", "provenance")]
ORDER = ("group", "method", "workers", "seed", "identity")  # as in `experiments list`
SIMILAR = 0.83  # about one wrong letter in six


def runs(
    experiment: str | None = None,
    *,
    where: Mapping[str, Any] | str | Iterable[str] | None = None,
    columns: str | Iterable[str] = (),
    results_dir: str | os.PathLike[str] = "results",
) -> pd.DataFrame:
    """Return one row per run, finished or not, with its settings and results. `distsgd.Run(row)` opens a run.

    Each setting in which the runs differ has a column, such as `sampling.alpha`.
    Runs that only chose a learning rate are left out, unless `where` has `tuning.trial`.
    Missing values are NaN. A run that cannot be read is left out with a warning.

    Args:
        experiment: an experiment or algorithm, that is, a folder below results/runs. The default is all of them.
        where: conditions on columns or settings, such as `{"nodes": [4, 8], "algorithm.overlap": 1}`. A list means
            any of its values. Texts work as after --where: `"nodes=4,8"`.
        columns: settings to add as columns, such as `"algorithm.period"` or its short name `"period"`.
        results_dir: the folder that holds runs/.
    """
    found, _ = settled(_find(Path(results_dir).expanduser(), experiment))
    rows = {run.folder: run.values | {"reason": reason_of(run) or None} for run in found if run.readable}
    names = dict.fromkeys([*FIRST, *ALWAYS, *(key for row in rows.values() for key in row), "folder"])
    added = [key for key in ([columns] if isinstance(columns, str) else columns) if key not in names]
    conditions = conditions_in(where or ())
    if not any(key in TRIAL_KEYS for key, _ in conditions):
        found = [run for run in found if not is_trial(run)]
    for option, keys in (("columns", added), ("where", [key for key, _ in conditions if key not in names])):
        for key in keys if rows else ():  # this also refuses an unknown key
            found, values = configured_values(found, _in_full(key), [*names, *_similar_settings(key)], option)
            rows = {folder: row | {key: values.get(folder)} for folder, row in rows.items()}
    for problem in (run.problem for run in found if run.problem):
        warnings.warn(problem, stacklevel=2)
    settings = {str(run.folder): run.settings for run in found if run.readable}
    chosen = [run.settings | rows[run.folder] | {"folder": str(run.folder)} for run in found if run.readable]
    for key, wanted in conditions:
        _warn_of_typos(key, wanted, [row.get(key) for row in rows.values()])
        chosen = [row for row in chosen if any(is_equal(row.get(key), text) for text in wanted)]
    chosen.sort(key=lambda row: [natural_order(row.get(key)) for key in ORDER])
    present = [{key: value for key, value in row.items() if value is not None} for row in chosen]
    named = {*names, *added, *map(_in_full, added)}
    varied = [key for key in differing([settings[str(row["folder"])] for row in chosen]) if key not in named]
    return pd.DataFrame(present, columns=[*names, *varied, *added])


def _find(results_dir: Path, experiment: str | None) -> list[Run]:
    require(isinstance(experiment, str | None), "experiment", experiment, "must be a name", "to filter, use where=")
    has_runs = results_dir == Path("results") or (results_dir / "runs").is_dir()
    require(has_runs, "results_dir", results_dir, "has no folder runs/", "name the folder that contains it")
    try:
        return find_runs(os.path.abspath(results_dir), experiment)  # noqa: PTH100 (removes .. but keeps links)
    except LookupError as error:
        if "\n" in str(error):  # it lists what cannot be read
            warnings.warn(str(error), stacklevel=3)
        return []


def _in_full(name: str) -> str:
    """Expand the short name of a built-in setting: period means algorithm.period."""
    if name in PERIODS:  # each run has its own key for these
        return name
    keys = sorted({f"{group}.{name}" for group, _, option in built_in_options() if name in option and name not in TOP})
    require(len(keys) < 2, name, ..., f"could be {' or '.join(keys)}", "write one of them")
    return keys[0] if keys else name


def _similar_settings(name: str) -> list[str]:
    """Return the built-in settings, in full or by their short names, that a name may be a typo of."""
    keys = {each for group, _, option in built_in_options() for key in option for each in (key, f"{group}.{key}")}
    return get_close_matches(name, {*keys, *TOP} - {name}, cutoff=SIMILAR)


def _warn_of_typos(key: str, wanted: list[str], values: list[Any]) -> None:
    """Warn if no run meets a condition, but one has a similar text."""
    if any(is_equal(value, text) for value in values for text in wanted):
        return
    texts = {value for value in values if isinstance(value, str)}
    if close := [each for text in wanted for each in get_close_matches(text.lower(), texts, cutoff=SIMILAR)]:
        warnings.warn(f"where: no run has {key}={wanted[0]}; did you mean {close[0]}?", stacklevel=3)


def conditions_in(where: Mapping[str, Any] | str | Iterable[str], prefix: str = "") -> list[tuple[str, list[str]]]:
    """Return each key with the values that it may have, as they would be typed."""
    conditions = []
    if isinstance(where, Mapping):
        for key, value in plain(where).items():
            if isinstance(value, dict):
                conditions += conditions_in(value, f"{prefix}{key}.")
            else:  # a list may also be one value, as in model.hidden
                wanted = [value, *(value if isinstance(value, list | set) else ())]
                texts = [import_path(key, each) if callable(each) else as_typed(each) for each in wanted]
                conditions.append((f"{prefix}{key}", texts))
        return conditions
    for text in where if isinstance(where, Iterable) and not isinstance(where, str) else [where]:
        is_condition = re.fullmatch(r"[\w.]+=(?!=).*", str(text))
        require(is_condition, "where", text, "is not a condition", 'write {"nodes": 4} or "nodes=4"')
        setting = Setting.of(str(text))
        conditions.append((setting.key, [setting.value, *setting.values]))
    return conditions
