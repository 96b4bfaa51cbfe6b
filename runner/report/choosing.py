"""Choose the table for the options of `experiments table` and `distsgd.table`."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Self

from distsgd.runner.errors import ConfigError, require
from distsgd.runner.report import frames, in_rounds, tables
from distsgd.runner.report.derived import Frame
from distsgd.runner.report.formats import Table
from distsgd.runner.report.renaming import as_typed_in
from distsgd.runner.report.unfinished import left_out
from distsgd.runner.runs.metrics import TO_A_TARGET, named_target
from distsgd.runner.runs.run import Run


@dataclass(frozen=True)
class TableOptions:
    """Each field is an option of `experiments table`."""

    by: Sequence[str] | None
    rows: Sequence[str] | None
    columns: Sequence[str] | None
    values: Sequence[str] | None
    target: float | str | None
    sort: Sequence[str] | None
    mixed: bool
    row: Sequence[str]
    column: Sequence[str]

    def __post_init__(self) -> None:
        if (self.rows is None) != (self.columns is None):
            remedy = "a grid needs both, for example --rows method --columns nodes"
            raise ConfigError("--rows" if self.rows is None else "--columns", ..., "is missing", remedy)
        if self.by is not None:
            remedy = "use one or the other"
            require(self.rows is None, "--by", ",".join(self.by), "cannot be combined with --rows", remedy)

    @property
    def keys(self) -> list[str]:
        return [*(self.by or ()), *(self.rows or ()), *(self.columns or ())]

    def for_runs(self, runs: Sequence[Run]) -> Self:
        """Return these options with the full names of settings."""
        by, rows, columns = (frames.full_names(each, runs) for each in (self.by, self.rows, self.columns))
        return replace(self, by=by, rows=rows, columns=columns)

    def summaries(self, runs: Sequence[Run]) -> Frame:
        return frames.summaries(runs, [*self.keys, *{"lr"}.intersection(self.values or ())], unfinished=True)

    def table(self, runs: Sequence[Run], frame: Frame) -> Table:
        """Return the table of the runs, whose `summaries` are in `frame`."""
        shown, notes = [*(self.values or ())], []
        if not self.mixed:
            frames.refuse_mixtures(frame, self.keys)
        if self.target is not None:
            scores = [named_target(self.target)[0]] if isinstance(self.target, str) else frames.judged_by(frame)
            frames.check_target(self.target, frame)
            frame, problems = frames.with_spent_to(frame, self.target)
            notes = [tables.target_note(self.target, scores), *problems]
            first = "steps_to_target" if frames.all_have_optimum(frame) else "time_to_target_s"
            first = "rounds_to_target" if in_rounds.are_all(frame) else first
            shown = shown or [*scores, first, "bytes_to_target", "training_time_s"]
            if TO_A_TARGET.isdisjoint(shown):
                shown.append(first)
        elif need_target := TO_A_TARGET.intersection(shown):
            raise ConfigError("--values", min(need_target), "needs a target score", "add one, such as --target 0.8")
        if self.rows is not None and self.columns is not None:
            result = tables.pivot(frame, ",".join(self.rows), ",".join(self.columns), shown)
        else:
            result = tables.comparison(frame, self.keys, shown)
        result.notes.extend(filter(None, [*notes, left_out(runs)]))
        result = as_typed_in(result, self.row, self.column)
        if self.sort is None or all(run.summary is None for run in runs):
            return result
        return result.sorted_by(",".join(self.sort))
