"""The three kinds of table: a list of runs, a comparison of methods, and a grid of two settings."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from distsgd.runner.errors import require
from distsgd.runner.report import baseline, frames
from distsgd.runner.report.best import METHOD_KEYS, with_best
from distsgd.runner.report.cautions import cautions
from distsgd.runner.report.derived import Frame, records, said_once, share_settings, with_provenance
from distsgd.runner.report.formats import Cell, Column, Table
from distsgd.runner.report.spreading import once_each, spread, spread_note
from distsgd.runner.runs.differences import differing
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.metrics import EVALUATED, METRICS, TO_A_TARGET, header_of, metric_of, why_missing
from distsgd.runner.runs.order import Key, grouped, is_number, natural_order, shorten
from distsgd.runner.runs.run import Run
from distsgd.runner.runs.throughput import SPEEDS

_DEFAULT_VALUES = ("speedup_over_one", "epoch_time_s", "compute_share", "wait_share", "data_share", "bytes_sent")
_SPARE = {"method": 2, "workers": 2, "seed": 3, "evaluated_model": 3, "model": 5, "dataset": 6}  # see Column.spare
_RATE = Column("tuned_lr", "tuned lr", "count")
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
    frame, keys = (said_once(frame, by), by) if by else frames.default_keys(frame)
    keys = frames.evaluated_apart(frame, frames.timed_apart(frame, keys), values)
    means = records(frames.fold(frame, keys, values))
    groups = grouped(records(frame), keys)
    has_rates = _has_rates(frame, keys, values)
    columns = [*(_setting_column(key, means) for key in keys), Column("runs", "n", "count")]
    rows = [
        [
            *(Cell(mean[column.key]) for column in columns),
            *([Cell(frames.rates_of(runs))] if has_rates else []),
            *(_mean(mean, value) for value in values),
        ]
        for mean, runs in zip(means, groups.values(), strict=True)
    ]
    columns += [_RATE] if has_rates else []
    columns += [_value_column(value, frame) for value in values]
    notes = _notes(frame, keys, values, rows)
    if fewer := [metric_of(key).header for key in values if any(0 < row[f"{key}_n"] < row["runs"] for row in means)]:
        notes.append(f"Some runs lack these values, so their means are over fewer than n runs: {', '.join(fewer)}.")
    settings = _other_settings(groups, keys)
    return with_best(Table(frames.setting_sentence(frame, keys), columns, rows, notes, settings=settings))


def pivot(frame: Frame, rows: str, columns: str, values: Sequence[str] | None = None) -> Table:
    """Return a grid with the comma-separated settings `rows` down the side and the setting `columns` across the top."""
    asked = [key.strip() for key in rows.split(",")]
    frames.check_keys("--rows", asked, frame)
    frames.check_keys("--columns", [columns], frame)
    frames.check_values("--values", values, frame)
    require(columns not in asked, "--columns", columns, "is also in --rows", "name two different settings")
    values = values or _default_values(frame)[:1]
    frame = said_once(frame, [*asked, columns])
    repeated = [columns] if {*METHOD_KEYS} & {*asked} else [*asked, columns]  # a method's own row is shown once
    for key in repeated:
        frame = spread(frame, key, [other for other in (*asked, columns) if other != key])
    models = {top: frames.evaluated(group) for (top,), group in grouped(records(frame), [columns]).items()}
    keys = frames.evaluated_apart(frame, [*asked, columns], values)
    # If the evaluated model was added as a key but each column has only one, the headers name it instead.
    model_in_header = keys[-1] != columns and all(len(each) <= 1 for each in models.values())
    down = [key for key in frames.timed_apart(frame, keys[:-1] if model_in_header else keys) if key != columns]
    keys = [*down, columns]
    means = records(frames.fold(frame, keys, values))
    runs = grouped(records(frame), keys)
    shown = [_value_column(value, frame) for value in values]
    shown += [_RATE] if _has_rates(frame, keys, values) else []
    heads, body = [_setting_column(key, means) for key in down], []
    for top, model in models.items():
        suffix = f" ({EVALUATED[model[0]]})" if model_in_header and model else ""
        heads += [_grid_column(column, columns, top, suffix, is_alone=len(values) == 1) for column in shown]
    for side, group in grouped(means, down).items():
        across = {row[columns]: row for row in group}
        body.append([*map(Cell, side)])
        for top in models:
            body[-1] += [_mean(across.get(top, {}), value) for value in values]
            body[-1] += [Cell(frames.rates_of(runs.get((*side, top), [])))] if _RATE in shown else []
    title = f"{', '.join(map(header_of, asked))} by {header_of(columns)}"
    title += f": {shown[0].header}" if len(values) == 1 else ""
    counts = sorted({row["runs"] for row in means})
    notes = [f"n = {counts[0]}{f' to {counts[-1]}' if len(counts) > 1 else ''} per cell."]
    notes += spread_note(frame, repeated) + frames.cells_note(frame, keys) + _notes(frame, keys, values, body)
    settings = _other_settings(grouped(records(frame), down), keys)
    title += f". {frames.setting_sentence(frame, keys)}"
    return with_best(Table(title, heads, body, notes, settings=settings), columns)


def _grid_column(column: Column, setting: str, top: Any, suffix: str, is_alone: bool) -> Column:
    """Return the column of one metric at the value `top` of a setting. `is_alone` says that the title names it."""
    text = f"{top:g}" if isinstance(top, float) else str(top)
    label = f"{header_of(setting)} {text}"
    header = label + suffix if is_alone else f"{label}{suffix}: {column.header}"
    if column == _RATE:
        return Column(f"{column.key}[{setting}={top}]", "lr", column.kind, parts=((column.key, "lr"), ("lr", "lr")))
    parts = ((text, label), (label, label), (column.key, column.header), (column.header, column.header))
    return replace(column, key=f"{column.key}[{setting}={top}]", header=header, parts=parts)


def _has_rates(frame: Frame, keys: Sequence[str], values: Sequence[str]) -> bool:
    """Return whether the table needs a column for tuned rates, because nothing else shows them."""
    is_shown = "lr" in (*keys, *values) and all(map(is_number, frame["lr"]))
    return "tuned_lr" in frame and not is_shown and "tuned_lr" not in values


def _other_settings(groups: Mapping[Key, list[Row]], keys: Sequence[str]) -> list[Row]:
    """Return, for each group of runs, the settings that differ among all runs and have no column yet."""
    everything = [run["run"].settings for runs in groups.values() for run in runs]
    others = [key for key in differing(everything) if key not in (*keys, "seed", *METRICS)]
    others = [key for key in others if key != "algorithm" or "method" not in keys]

    def listed(runs: list[Row], key: str) -> Any:
        values = sorted({run["run"].settings.get(key) for run in runs}, key=natural_order)
        return values[0] if len(values) == 1 else "; ".join(map(str, values))

    return [{key: listed(runs, key) for key in others} for runs in groups.values()]


def left_out(runs: Sequence[Run]) -> str | None:
    """Return a note that counts the unfinished runs by status, or None if all have finished."""
    statuses = [run.status for run in runs if run.summary is None and run.status != "foreign"]
    counts = sorted(Counter("being prepared" if status == "unknown" else status for status in statuses).items())
    return f"Left out: {', '.join(f'{count} {status}' for status, count in counts)}." if counts else None


def target_note(target: frames.Target, judged_by: Sequence[str] = ("top1",)) -> str:
    return f'{target_sentence(target, judged_by)} "never" means that at least one run missed it.'


def target_sentence(target: frames.Target, judged_by: Sequence[str]) -> str:
    scores = target if isinstance(target, Mapping) else dict.fromkeys(judged_by, target)
    goals = {kind: f"a loss of {x:g}" if kind == "loss" else f"a top-1 of {100 * x:g} %" for kind, x in scores.items()}
    goal = " or ".join(goals[kind] for kind in judged_by if kind in goals)
    return f"Target: {goal}, at the first evaluation that reaches it."


def _notes(frame: Frame, keys: Sequence[str], values: Sequence[str], cells: list[list[Cell]]) -> list[str]:
    notes = frames.seeds_note(frame, keys) + _missed_note(frame, keys, values)
    frame = once_each(frame)
    runs = records(frame)
    notes += cautions(runs)
    notes += frames.diverged_note(frame)
    notes += frames.stopped_note(frame)
    for value in values:
        lacking = sum(run[value] is None for run in runs)
        if lacking and (reason := why_missing(value)):
            notes.append(f"{lacking} of {len(runs)} runs have no {value}: {reason}.")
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


def _missed_note(frame: Frame, keys: Sequence[str], values: Sequence[str]) -> list[str]:
    """Name the means that say "never" although some of their runs have reached the target."""
    if not (value := next((value for value in values if value in TO_A_TARGET), None)):
        return []
    varied = [key for key in keys if key == keys[0] or frames.differs(frame, key)]
    counts = [
        f"{mean[f'{value}_lost']} of {mean['runs']} runs of {' / '.join(str(mean[key]) for key in varied)}"
        for mean in records(frames.fold(frame, keys, [value]))
        if 0 < mean[f"{value}_lost"] < mean["runs"]
    ]
    return [f"Only some runs missed the target: {shorten(counts, 6)}."] if counts else []


def _default_values(frame: Frame) -> list[str]:
    """Choose the usual values, except those that no run has."""
    runs = records(frame)
    speeds = SPEEDS if any(run.get("device") == "cuda" and run.get("clock") == "wall" for run in runs) else ()
    if frames.all_have_optimum(frame):
        return [key for key in ("loss", "distance_to_optimum", "iterations", "bytes_sent") if key in frame]
    usual = *frames.shown_scores(runs), *speeds, *_DEFAULT_VALUES, "present_share", "steps_lost", "time_lost_s"
    values = [key for key in usual if any(run.get(key) is not None for run in runs)]
    return [*values, "staleness_mean"] if any((run.get("staleness_mean") or 0) > 0 for run in runs) else values


def _setting_column(key: str, rows: list[Row], spare: int = 0) -> Column:
    has_numbers = any(is_number(row.get(key)) for row in rows)
    return Column(key, header_of(key), "count" if has_numbers else "text", spare=spare, names_row=True)


def _value_column(key: str, frame: Frame) -> Column:
    column = _metric_column(key, measured=True)
    return replace(column, header="suboptimality") if key == "loss" and frames.all_have_optimum(frame) else column


def _metric_column(key: str, **options: Any) -> Column:
    return Column(key, metric_of(key).header, metric_of(key).kind, **options)


def _mean(row: Row, value: str) -> Cell:
    return Cell(row.get(f"{value}_mean"), row.get(f"{value}_std"), row.get(f"{value}_n", 0))
