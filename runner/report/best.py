"""Mark the best value among those of a table that can be compared."""

import math
from collections.abc import Sequence
from dataclasses import replace

from distsgd.runner.report.alike import CONDITIONS, METHOD_KEYS, TASK, conditions_of, task_of
from distsgd.runner.report.formats import Table
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.metrics import direction_of, header_of, written
from distsgd.runner.runs.order import grouped, is_number
from distsgd.runner.settings.config import RATES

_CHOICES = ("lr", *RATES, "optimizer", "evaluated_model", "provenance")  # runs that differ only here always do


def with_best(table: Table, across: str | None = None) -> Table:
    """Mark the best method for each metric and setting. Of a single method, mark the best setting.

    `across` is the setting at the top of a grid, where each column is a contest, unless it holds one method.
    """
    keys = [column.key for column in table.columns if column.names_row]
    entries = _entries(table, keys)
    has_rivals = len({entry["rival"] for entry in entries}) > 1
    apart = ["task", "conditions"] if has_rivals else ["task"]
    if across in METHOD_KEYS:
        apart += ["metric", *keys]
        note = "in each row"
    else:
        settings = _defining_a_contest(entries, keys, has_rivals)
        apart += ["column", *settings]
        note = "in each column" + (f", for each {' and '.join(map(header_of, settings))}" if settings else "")
    rows = [list(row) for row in table.rows]
    for contest in _contests(entries, apart):
        best = max(contest, key=lambda entry: entry["score"])
        winners = [(entry["row"], entry["column"]) for entry in contest if entry["text"] == best["text"]]
        if len(winners) < len(contest) and math.isfinite(best["score"]):
            for row, column in winners:
                rows[row][column] = replace(rows[row][column], is_best=True)
    return replace(table, rows=rows, about_best=f"Bold marks the best mean {note}.")


def _entries(table: Table, keys: Sequence[str]) -> list[Row]:
    """Return each cell that can win, with the settings of its row."""
    entries = []
    for number, row in enumerate(table.rows):
        settings: Row = {key: cell.value for key, cell in zip(keys, row, strict=False)}
        if "settings" in settings:
            settings["settings"] = tuple(x for x in str(settings["settings"]).split(", ") if not x.startswith(RATES))
        for index, (column, cell) in enumerate(zip(table.columns, row, strict=True)):
            metric = column.key.partition("[")[0]
            if column.measured and direction_of(metric) and is_number(cell.value) and cell.run:
                value = float(cell.value or 0)
                score = -math.inf if math.isnan(value) else direction_of(metric) * value
                text = written(value, None, column.kind)
                place = {"row": number, "column": index, "metric": metric}
                setup = {"rival": cell.run["method"], "task": task_of(cell.run), "conditions": conditions_of(cell.run)}
                entries.append(settings | place | setup | {"score": score, "text": text})
    return entries


def _defining_a_contest(entries: list[Row], keys: Sequence[str], has_rivals: bool) -> list[str]:
    """Return the settings of the task, and those in which the rows of one method differ if there are several."""
    methods = [key for key in keys if key in METHOD_KEYS]
    count = len(grouped(entries, methods))
    swept = [key for key in keys if count > 1 and len(grouped(entries, [*methods, key])) > count]
    fixed = (*TASK, *(CONDITIONS if has_rivals else ()), *swept)
    return [key for key in keys if key not in _CHOICES and key in fixed and len(grouped(entries, [key])) > 1]


def _contests(entries: list[Row], apart: Sequence[str]) -> list[list[Row]]:
    """Group the entries. A method without a topology competes on each graph."""
    graphs = {entry["topology"] for entry in entries} - {"none"} if "topology" in apart else set()
    placed = []
    for entry in entries:
        is_everywhere = graphs and entry["topology"] == "none"
        placed += [entry | {"topology": graph} for graph in graphs] if is_everywhere else [entry]
    return [*grouped(placed, apart).values()]
