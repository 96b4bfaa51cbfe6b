"""Which runs a report can count in rounds."""

from distsgd.runner.errors import require
from distsgd.runner.report.derived import Frame, changed_settings, column_of
from distsgd.runner.runs.order import shorten
from distsgd.runner.runs.rounds import NO_ROUNDS, rounds_at


def are_all(frame: Frame) -> bool:
    """Return whether the length of every run was given in rounds. They are then the default axis and cost."""
    return all("rounds" in changed_settings(row) for row in frame)


def only_those_with_rounds(frame: Frame) -> tuple[Frame, list[str]]:
    """Return the runs that have rounds, with their number as `rounds_done`, and a note on the others."""
    rows = [row | {"rounds_done": rounds_at(row["run"], [row.get("iterations")])[0]} for row in frame]
    kept = [row for row in rows if row["rounds_done"] is not None]
    others = shorten(column_of([row for row in rows if row["rounds_done"] is None], "method"))
    require(kept, "--x", "round", f"the runs of {others} have {NO_ROUNDS}", "use --x step")
    return kept, [f"Left out, because they have {NO_ROUNDS}: {others}."] if others else []
