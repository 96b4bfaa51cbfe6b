"""The tables: one row a run, one row a method with its seeds folded, or two settings against each other."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any

from distsgd.runner.report.formats import Cell, Column, Table
from distsgd.runner.runs.metrics import DEFAULT_METRICS, EVALUATED, header_of, metric_of
from distsgd.runner.runs.order import natural_order
from distsgd.runner.runs.run import Run

if TYPE_CHECKING:
    import pandas as pd

    from distsgd.runner.report.frames import Target


_TOP1 = {"top1": 3, "top1_mean_model": 3, "top1_workers_mean": 3, "top1_centre": 3, "evaluated_model": 3}
_LOSS = {"loss": 3, "loss_mean_model": 3, "loss_workers_mean": 3, "loss_centre": 3}
_SPARE = {"method": 2, "workers": 2, "seed": 3, **_TOP1, **_LOSS, "model": 5, "dataset": 6, "epoch_time_s": 6}
"""Which columns a list of runs can do without on a narrow terminal: the highest first."""
_TOLD_ANYWAY = ("identity", "variant", "evaluated_model")
"""In columns that a list always has, or by other rules."""


def run_list(runs: Sequence[Run]) -> Table:
    """One row a run, finished or not, with the first line of the reason why one has stopped."""
    from distsgd.runner.report import derived, frames

    shown = sorted(
        (run for run in runs if run.readable),
        key=lambda run: [
            natural_order(x) for x in (run.group, *map(run.values.get, ("method", "workers", "seed")), run.identity)
        ],
    )
    finished = [run for run in shown if run.summary is not None]
    rows = derived.with_provenance(run.values for run in shown)
    told = iter(derived.share_settings(row for row in rows if row.get("settings") is not None))
    values = [row if row.get("settings") is None else next(told) for row in rows]
    settings = ["workers", "dataset", "model", "seed"]
    if any(run.values["method"] not in (run.group, "?") for run in shown):
        settings.insert(0, "method")
    clocks = {run.values.get("clock") for run in finished}
    if len(clocks) > 1:
        settings.append("clock")
    settings += [key for key in frames.OF_VIRTUAL_RUNS if len({run.values.get(key) for run in shown} - {None}) > 1]
    settings += [key for key in ("settings", "provenance") if any(row.get(key) for row in values)]
    for key in frames.SETTINGS:
        if key not in (*settings, *_TOLD_ANYWAY) and _tells_apart(key, settings, values):
            settings.append(key)
    scores = frames.shown_scores(values)
    if scores[0] in ("top1", "loss"):
        settings.append("evaluated_model")
    columns = [
        Column("status", "status"),
        Column("group", "experiment", spare=1),
        Column("identity", "identity"),
        *(
            Column(key, header_of(key), _kind(row.get(key) for row in values), spare=_SPARE.get(key, 4))
            for key in settings
        ),
        *(
            Column(key, metric_of(key).header, metric_of(key).kind, spare=_SPARE[key])
            for key in (*scores, "epoch_time_s")
        ),
        Column("updated", "when", spare=7),
    ]
    cells = [
        [
            *(Cell(row.get(column.key)) for column in columns[:-1]),
            Cell(_when(run.state.get("updated"))),
            Cell(_reason(run)),
        ]
        for run, row in zip(shown, values, strict=True)
    ]
    if any(row[-1].value for row in cells):
        columns.append(Column("reason", "reason", wraps=True))
    else:
        cells = [row[:-1] for row in cells]
    notes = [f"Times on the {clock} clock." for clock in clocks if len(clocks) == 1 and clock]
    return Table("", columns, cells, [*notes, *frames.time_notes(run.values for run in shown)])


def _reason(run: Run) -> str:
    """Why it has stopped, in a line; or that it has diverged."""
    if run.values.get("diverged_at") is not None:
        return f"diverged at step {run.values['diverged_at']}"
    return (str(run.state.get("reason") or "").strip().splitlines() or [""])[0]


def _tells_apart(key: str, keys: Sequence[str], rows: Iterable[Mapping[str, Any]]) -> bool:
    """Whether some of the rows that have it agree in the experiment and all of `keys`, and differ in `key`."""
    found = {(tuple(map(row.get, ("group", *keys))), row[key]) for row in rows if row.get(key) is not None}
    return len(found) > len({others for others, _ in found})


def comparison(frame: "pd.DataFrame", by: Sequence[str] | None = None, values: Sequence[str] | None = None) -> Table:
    """One row per method and differing setting, or per combination of `by`; the seeds folded into mean ± std.

    Raises ValueError for a key or value that these runs do not have.
    """
    from distsgd.runner.report import frames

    frames.check_keys("--by", by or (), frame)
    frames.check_values("--values", values or (), frame)
    values = list(values or _default_metrics(frame))
    keys = frames.evaluated_apart(frame, frames.timed_apart(frame, by or frames.row_keys(frame)), values)
    folded = frames.fold(frame, keys, values)
    columns = [
        *(Column(key, header_of(key), _kind(frame[key])) for key in keys),
        Column("runs", "n", "count"),
        *(Column(value, metric_of(value).header, metric_of(value).kind, measured=True) for value in values),
    ]
    records = folded.to_dict("records")
    rows = [
        [*(Cell(row[key]) for key in keys), Cell(row["runs"]), *(_measured(row, value) for value in values)]
        for row in records
    ]
    notes = _notes(frame, keys, values, rows)
    fewer = [metric_of(value).header for value in values if any(0 < row[f"{value}_n"] < row["runs"] for row in records)]
    if fewer:
        notes.append(f"Of fewer runs than n, because some have none: {', '.join(fewer)}.")
    return Table(frames.setting_sentence(frame, keys), columns, rows, notes)


def pivot(frame: "pd.DataFrame", rows: str, columns: str, values: Sequence[str] | None = None) -> Table:
    """The settings `rows` (one, or several: "dataset,method") down, `columns` across, one column per setting and value.

    Errors as `comparison`.
    """
    from distsgd.runner.report import frames

    down_keys = [key.strip() for key in rows.split(",")]
    frames.check_keys("--rows", down_keys, frame)
    frames.check_keys("--columns", [columns], frame)
    frames.check_values("--values", values or (), frame)
    if columns in down_keys:
        raise ValueError(f"--rows and --columns are both {columns}; name two different settings")
    values = list(values or _default_metrics(frame)[:1])
    asked = frames.evaluated_apart(frame, [*down_keys, columns], values)
    models = _models_across(frame, columns) if "evaluated_model" in asked[len(down_keys) + 1 :] else {}
    if models:  # each column has its own model, and says so
        asked.remove("evaluated_model")
    row_keys = [key for key in frames.timed_apart(frame, asked) if key != columns]
    folded = frames.fold(frame, [*row_keys, columns], values).to_dict("records")
    across = sorted({row[columns] for row in folded}, key=natural_order)
    cells = {
        (*(row[key] for key in row_keys), row[columns], value): _measured(row, value)
        for row in folded
        for value in values
    }
    down = list(dict.fromkeys(tuple(row[key] for key in row_keys) for row in folded))
    only = f": {metric_of(values[0]).header}" if len(values) == 1 else ""
    heads = [
        *(Column(key, header_of(key), _kind(frame[key])) for key in row_keys),
        *(
            Column(
                f"{value}[{columns}={there}]",
                f"{header_of(columns)} {f'{there:g}' if isinstance(there, float) else there}{models.get(there, '')}"
                + ("" if only else f": {metric_of(value).header}"),
                metric_of(value).kind,
                measured=True,
            )
            for there in across
            for value in values
        ),
    ]
    body = [
        [*map(Cell, key), *(cells.get((*key, there, value), Cell(None, n=0)) for there in across for value in values)]
        for key in down
    ]
    what = f"{', '.join(map(header_of, down_keys))} by {header_of(columns)}{only}"
    title = f"{what}. {frames.setting_sentence(frame, [*row_keys, columns])}"
    counts = sorted({row["runs"] for row in folded})
    notes = [f"n = {counts[0]}{f' to {counts[-1]}' if len(counts) > 1 else ''} per cell."]
    notes += frames.cells_note(frame, [*row_keys, columns])
    return Table(title, heads, body, [*notes, *_notes(frame, [*row_keys, columns], values, body)])


def left_out(runs: Sequence[Run]) -> str | None:
    """How many runs a table or figure leaves out and why; None where it is none."""
    counts = Counter(
        "being prepared" if run.status == "unknown" else run.status
        for run in runs
        if run.summary is None and run.status != "foreign"
    )
    return (
        f"Left out: {', '.join(f'{count} {status}' for status, count in sorted(counts.items()))}." if counts else None
    )


def target_note(target: "Target", judged_by: Sequence[str] = ("top1",)) -> str:
    each = target if isinstance(target, Mapping) else dict.fromkeys(judged_by, target)
    told = [
        f"a loss of {each[kind]:g}" if kind == "loss" else f"a top-1 of {100 * each[kind]:g} %"
        for kind in judged_by
        if kind in each
    ]
    goal = " or ".join(told)
    return f"Target: {goal}, as evaluations first show it; never: a run behind it did not get there."


def _notes(frame: "pd.DataFrame", keys: Sequence[str], values: Sequence[str], rows: list[list[Cell]]) -> list[str]:
    from distsgd.runner.report import baseline, frames

    notes = [*frames.seeds_note(frame, keys), *frames.diverged_note(frame)]
    if any(cell.std is not None for row in rows for cell in row):
        notes.append("± is the sample standard deviation over n runs.")
    if any(value.endswith("_share") for value in values):
        notes.append(
            "Compute, wait (for communication, at the end for the last worker) and data (waiting for it): percent of a "
            "worker's training time."
        )
    if "speedup" in values or "scaling_efficiency" in values:
        notes.append(
            "Speed-up and scaling efficiency: in samples per second, over the same method's fewest workers here."
        )
    if "speedup_over_one" in values:
        notes += [baseline.NOTE, *([baseline.UNKNOWN] if frame["speedup_over_one"].isna().any() else [])]
    if "staleness_mean" in values:
        notes.append("Staleness: by how many steps or updates what was merged lagged behind, in the mean.")
    if "bytes_sent" in values:
        inside = any((gpus or 1) > 1 for gpus in frame["gpus_per_node"])
        notes.append(f"Sent: payload over the whole run{', inside nodes too' if inside else ''}.")
    sent = any(metric_of(value).kind.startswith("bytes") for value in values)
    whose = frames.time_notes(frame.to_dict("records"), ["time", "bytes"] if sent else ["time"])
    return [*notes, *whose, *frames.optimizers_note(frame)]


def _models_across(frame: "pd.DataFrame", columns: str) -> dict[Any, str]:
    """The model behind the accuracies of each column; nothing where a column has several."""
    from distsgd.runner.report import frames

    models = {
        there: frames.evaluated(frame[frame[columns] == there].to_dict("records"))
        for there in frame[columns].dropna().unique()
    }
    if any(len(each) > 1 for each in models.values()):
        return {}
    return {there: f" ({EVALUATED[each[0]]})" for there, each in models.items() if each}


def _default_metrics(frame: "pd.DataFrame") -> list[str]:
    """What to show when nothing is asked for: timing has no accuracy, and most methods no staleness."""
    from distsgd.runner.report import frames

    scores = frames.shown_scores(frame.to_dict("records"))
    shown = [*scores, "speedup_over_one", *DEFAULT_METRICS]
    if "staleness_mean" in frame and (frame["staleness_mean"].dropna() > 0).any():
        shown.append("staleness_mean")
    diverged = {*scores} if "diverged_at" in frame and frame["diverged_at"].notna().any() else set()
    return [value for value in shown if value in frame and (value in diverged or frame[value].notna().any())]


def _measured(row: dict[Any, Any], value: str) -> Cell:
    return Cell(row[f"{value}_mean"], row[f"{value}_std"], row[f"{value}_n"])


def _kind(values: Any) -> Any:
    return (
        "count" if any(isinstance(value, int | float) and not isinstance(value, bool) for value in values) else "text"
    )


def _when(updated: Any) -> str | None:
    """`2026-01-31 12:05` in local time, from an ISO time or seconds since 1970."""
    try:
        moment = (
            datetime.fromtimestamp(updated) if isinstance(updated, int | float) else datetime.fromisoformat(updated)
        )
        return moment.astimezone().strftime("%Y-%m-%d %H:%M")
    except (TypeError, ValueError, OverflowError, OSError):
        return None
