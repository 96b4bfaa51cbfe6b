"""The three kinds of table: a list of runs, a comparison of methods, and a grid of two settings."""

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from distsgd.runner.errors import require
from distsgd.runner.report import baseline, frames
from distsgd.runner.report.derived import Frame, records, share_settings, with_provenance
from distsgd.runner.report.formats import Cell, Column, Table
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.metrics import EVALUATED, header_of, metric_of
from distsgd.runner.runs.order import grouped, is_number, natural_order
from distsgd.runner.runs.run import Run
from distsgd.runner.runs.throughput import SPEEDS

_DEFAULT_VALUES = ("speedup_over_one", "epoch_time_s", "compute_share", "wait_share", "data_share", "bytes_sent")
_SPARE = {"method": 2, "workers": 2, "seed": 3, "evaluated_model": 3, "model": 5, "dataset": 6}  # see Column.spare
_EXPLANATIONS = {
    ("compute_share", "wait_share", "data_share"): (
        "Compute, wait and data are the parts of a worker's time spent computing, waiting for the network or other "
        "workers, and waiting for data."
    ),
    ("speedup", "scaling_efficiency"): (
        "Speed-up and scaling efficiency compare throughput with the same method's run on the fewest workers."
    ),
    ("present_share", "steps_lost", "time_lost_s"): (
        "Steps lost are the steps of single workers that never reached the model. Time lost is the longest that a "
        "worker waited in all for failed and returning workers."
    ),
    ("mfu",): "MFU is the model's FLOP per second as a fraction of the GPUs' peak for dense 16-bit matrix products.",
    ("staleness_mean",): "Staleness is the mean age of an update when it is applied, in steps or server updates.",
    ("speedup_over_one",): baseline.NOTE,
}


def run_list(runs: Sequence[Run]) -> Table:
    """Return one row per run, finished or not, with the reason why it stopped."""
    order = ("group", "method", "workers", "seed", "identity")
    rows = [run.values | {"updated": _local_time(run), "reason": _reason(run)} for run in runs if run.readable]
    rows = with_provenance(sorted(rows, key=lambda row: [natural_order(row.get(key)) for key in order]))
    shortened = iter(share_settings(row for row in rows if row.get("settings") is not None))
    rows = [row if row.get("settings") is None else next(shortened) for row in rows]
    clocks = {row.get("clock") for row in rows if row["status"] == "finished"}
    columns = [Column("status", "status"), Column("group", "experiment", spare=1), Column("identity", "identity")]
    columns += [_setting_column(key, rows, _SPARE.get(key, 4)) for key in _listed_settings(rows, len(clocks) > 1)]
    columns += [_metric_column(key, spare=3) for key in frames.shown_scores(rows)]
    columns += [_metric_column("epoch_time_s", spare=6), Column("updated", "when", spare=7)]
    if any(row["reason"] for row in rows):
        columns.append(Column("reason", "reason", wraps=True))
    notes = [f"Times on the {clock} clock." for clock in clocks if len(clocks) == 1 and clock]
    cells = [[Cell(row.get(column.key)) for column in columns] for row in rows]
    return Table("", columns, cells, notes + frames.time_notes(rows))


def _listed_settings(rows: list[Row], several_clocks: bool) -> list[str]:
    """Choose the usual settings for a list of runs, and any other that is needed to distinguish two rows."""
    keys = ["method"] if any(row["method"] not in (row["group"], "?") for row in rows) else []
    keys += ["workers", "dataset", "model", "seed", *(["clock"] if several_clocks else [])]
    keys += [key for key in frames.OF_VIRTUAL_RUNS if len({row.get(key) for row in rows} - {None}) > 1]
    keys += [key for key in ("settings", "provenance") if any(row.get(key) for row in rows)]
    for key in frames.SETTINGS:
        if key not in (*keys, "identity", "variant", "evaluated_model"):
            distinct = {(row[key], row["group"], *map(row.get, keys)) for row in rows if row.get(key) is not None}
            if len(distinct) > len({values[1:] for values in distinct}):
                keys.append(key)
    return [*keys, "evaluated_model"] if len(frames.evaluated(rows)) > 1 else keys


def _reason(run: Run) -> str:
    if run.values.get("diverged_at") is not None:
        return f"diverged at step {run.values['diverged_at']}"
    return (str(run.state.get("reason") or "").strip().splitlines() or [""])[0]


def _local_time(run: Run) -> str | None:
    updated = run.state.get("updated", "")
    try:
        moment = datetime.fromtimestamp(updated) if is_number(updated) else datetime.fromisoformat(updated)
        return moment.astimezone().strftime("%Y-%m-%d %H:%M")
    except (TypeError, ValueError, OverflowError, OSError):
        return None


def comparison(frame: Frame, by: Sequence[str] | None = None, values: Sequence[str] | None = None) -> Table:
    """Return mean ± std over seeds, with one row per method and differing setting, or per combination of `by`."""
    frames.check_keys("--by", by, frame)
    frames.check_values("--values", values, frame)
    values = values or _default_values(frame)
    keys = frames.evaluated_apart(frame, frames.timed_apart(frame, by or frames.row_keys(frame)), values)
    means = records(frames.fold(frame, keys, values))
    columns = [*(_setting_column(key, means) for key in keys), Column("runs", "n", "count")]
    rows = [[Cell(row[column.key]) for column in columns] + [_mean(row, value) for value in values] for row in means]
    columns += [_metric_column(value, measured=True) for value in values]
    notes = _notes(frame, keys, values, rows)
    if fewer := [metric_of(key).header for key in values if any(0 < row[f"{key}_n"] < row["runs"] for row in means)]:
        notes.append(f"Some runs lack these values, so their means are over fewer than n runs: {', '.join(fewer)}.")
    return Table(frames.setting_sentence(frame, keys), columns, rows, notes)


def pivot(frame: Frame, rows: str, columns: str, values: Sequence[str] | None = None) -> Table:
    """Return a grid with the comma-separated settings `rows` down the side and the setting `columns` across the top."""
    asked = [key.strip() for key in rows.split(",")]
    frames.check_keys("--rows", asked, frame)
    frames.check_keys("--columns", [columns], frame)
    frames.check_values("--values", values, frame)
    require(columns not in asked, "--columns", columns, "is also in --rows", "name two different settings")
    values = values or _default_values(frame)[:1]
    models = {top: frames.evaluated(group) for (top,), group in grouped(records(frame), [columns]).items()}
    keys = frames.evaluated_apart(frame, [*asked, columns], values)
    # If the evaluated model was added as a key but each column has only one, the headers name it instead.
    model_in_header = keys[-1] != columns and all(len(each) <= 1 for each in models.values())
    down = [key for key in frames.timed_apart(frame, keys[:-1] if model_in_header else keys) if key != columns]
    keys = [*down, columns]
    means = records(frames.fold(frame, keys, values))
    heads, body = [_setting_column(key, means) for key in down], []
    for top, model in models.items():
        label = f"{header_of(columns)} {f'{top:g}' if isinstance(top, float) else top}"
        label += f" ({EVALUATED[model[0]]})" if model_in_header and model else ""
        for value in values:
            header = label if len(values) == 1 else f"{label}: {metric_of(value).header}"
            heads.append(Column(f"{value}[{columns}={top}]", header, metric_of(value).kind, measured=True))
    for key, group in grouped(means, down).items():
        across = {row[columns]: row for row in group}
        body.append([*map(Cell, key), *(_mean(across.get(top, {}), value) for top in models for value in values)])
    title = f"{', '.join(map(header_of, asked))} by {header_of(columns)}"
    title += f": {metric_of(values[0]).header}" if len(values) == 1 else ""
    counts = sorted({row["runs"] for row in means})
    notes = [f"n = {counts[0]}{f' to {counts[-1]}' if len(counts) > 1 else ''} per cell."]
    notes += frames.cells_note(frame, keys) + _notes(frame, keys, values, body)
    return Table(f"{title}. {frames.setting_sentence(frame, keys)}", heads, body, notes)


def left_out(runs: Sequence[Run]) -> str | None:
    """Return a note that counts the unfinished runs by status, or None if all have finished."""
    statuses = [run.status for run in runs if run.summary is None and run.status != "foreign"]
    counts = sorted(Counter("being prepared" if status == "unknown" else status for status in statuses).items())
    return f"Left out: {', '.join(f'{count} {status}' for status, count in counts)}." if counts else None


def target_note(target: frames.Target, judged_by: Sequence[str] = ("top1",)) -> str:
    scores = target if isinstance(target, Mapping) else dict.fromkeys(judged_by, target)
    goals = {kind: f"a loss of {x:g}" if kind == "loss" else f"a top-1 of {100 * x:g} %" for kind, x in scores.items()}
    goal = " or ".join(goals[kind] for kind in judged_by if kind in goals)
    return f'Target: {goal}, at the first evaluation that reaches it. "never" means that at least one run missed it.'


def _notes(frame: Frame, keys: Sequence[str], values: Sequence[str], cells: list[list[Cell]]) -> list[str]:
    runs, notes = records(frame), frames.seeds_note(frame, keys) + frames.diverged_note(frame)
    if any(cell.std is not None for row in cells for cell in row):
        notes.append("± is the sample standard deviation over n runs.")
    notes += [note for explained, note in _EXPLANATIONS.items() if any(value in explained for value in values)]
    if "speedup_over_one" in values and frame["speedup_over_one"].isna().any():
        notes.append(baseline.UNKNOWN)
    if "bytes_sent" in values:
        inside = ", including traffic inside nodes" if any((run["gpus_per_node"] or 1) > 1 for run in runs) else ""
        notes.append(f"Sent is the payload of the whole run{inside}.")
    shown = ["time", "bytes"] if any(metric_of(value).kind.startswith("bytes") for value in values) else ["time"]
    return [*notes, *frames.time_notes(runs, shown), *frames.optimizers_note(frame)]


def _default_values(frame: Frame) -> list[str]:
    """Choose the usual values, except those that no run has."""
    runs = records(frame)
    speeds = SPEEDS if any(run.get("device") == "cuda" and run.get("clock") == "wall" for run in runs) else ()
    usual = *frames.shown_scores(runs), *speeds, *_DEFAULT_VALUES, "present_share", "steps_lost", "time_lost_s"
    values = [key for key in usual if any(run.get(key) is not None for run in runs)]
    return [*values, "staleness_mean"] if any((run.get("staleness_mean") or 0) > 0 for run in runs) else values


def _setting_column(key: str, rows: list[Row], spare: int = 0) -> Column:
    return Column(key, header_of(key), "count" if any(is_number(row.get(key)) for row in rows) else "text", spare=spare)


def _metric_column(key: str, **options: Any) -> Column:
    return Column(key, metric_of(key).header, metric_of(key).kind, **options)


def _mean(row: Row, value: str) -> Cell:
    return Cell(row.get(f"{value}_mean"), row.get(f"{value}_std"), row.get(f"{value}_n", 0))
