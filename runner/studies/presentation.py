"""What a study shows: its table and its figures, of its own runs and no others."""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from distsgd.runner.build import nearest
from distsgd.runner.errors import ConfigError
from distsgd.runner.report import figures, formats, frames, tables
from distsgd.runner.report.formats import Table
from distsgd.runner.report.published import times_by_nodes
from distsgd.runner.runs.finding import filter_runs, read_run
from distsgd.runner.runs.folder import run_folder
from distsgd.runner.runs.metrics import METRICS, TO_A_TARGET, metric_of
from distsgd.runner.runs.order import unknown_name
from distsgd.runner.runs.run import Run
from distsgd.runner.schema import Config
from distsgd.runner.studies.catalogue import Study

if TYPE_CHECKING:
    from matplotlib.figure import Figure


FIGURE = ("x", "y", "by", "where", "published", "ends")
"""What a study may say of a figure: options of `experiments plot`, and whose published values it has beside."""
PAPERS = ("slowmo",)
"""Of which times per iteration are published."""


def show(study: Study, scale: str, configs: Sequence[Config], suffix: str) -> str:
    """Save the figures of the finished runs, with `suffix` in their names. Return the table and their paths."""
    runs = [read_run(Run(folder, "", "unknown")) for folder in dict.fromkeys(map(run_folder, configs))]
    if all(run.summary is None for run in runs):
        return ""
    drawn, problems = figures_of(study, scale, runs)
    problems += [f"skipped {run.problem}; rerun=true runs it again" for run in runs if run.problem]
    paths = [Path(configs[0].results_dir, "figures", f"{stem}-{scale}{suffix}.png") for stem, _ in drawn]
    for path, (_, figure) in zip(paths, drawn, strict=True):
        figures.save(figure, path)
    return "\n".join([formats.terminal(table_of(study, runs)), *map(str, paths), *problems])


def table_of(study: Study, runs: Sequence[Run]) -> Table:
    """The study's table. A value that its runs have none of has no column.

    Raises:
        LookupError: none of the runs has finished.
        ConfigError: the study's file asks for a key or value that there is not.
    """
    _check_table(study)
    frame = frames.summaries(runs, _settings_in(study.table))
    asked = dict(study.table)
    notes: list[str] = []
    if study.target is not None:
        frame, unread = frames.with_spent_to(frame, runs, study.target)
        notes = [tables.target_note(study.target, frames.judged_by(frame.to_dict("records"))), *unread]
    values, sort = asked.pop("values", []), asked.pop("sort", None)
    make = tables.pivot if "rows" in asked else tables.comparison
    try:
        measured = [value for value in values if value in frame and frame[value].notna().any()]
        if missing := [metric_of(value).header for value in values if value not in measured]:
            notes.append(f"None of these runs has: {', '.join(missing)}.")
        made = make(frame, **asked, values=measured or None)
        if sort is not None:
            made = made.sorted_by(sort)
    except ValueError as error:
        raise ConfigError(f"conf/experiment/{study.name}.yaml: table: {error}") from error
    made.notes.extend(notes)
    return made


def check(study: Study) -> None:
    """Check what the study's file asks to be shown, before its runs are made.

    Raises:
        ConfigError: the study's file asks for a setting, a value or a figure that there is not.
    """
    _check_table(study)
    _check_figures(study)


def _check_table(study: Study) -> None:
    what = f"conf/experiment/{study.name}.yaml: table"
    for key in study.table:
        its = [name for name in _names_in(study.table, key) if "." not in str(name)]  # others are looked for in runs
        known = {"values": [*METRICS], "sort": [*METRICS, *frames.SETTINGS]}.get(key, [*frames.SETTINGS])
        _check_names(f"{what}: {key}", its, known)
    if study.target is None and (unaimed := TO_A_TARGET & {*study.table.get("values", [])}):
        raise ConfigError(f"{what}: values: {min(unaimed)}: to which? Add a target, such as target: 0.8")


def _settings_in(table: Mapping[str, Any]) -> list[str]:
    """The settings that a table's rows and columns are of."""
    return [str(name) for key in ("by", "rows", "columns") for name in _names_in(table, key)]


def _names_in(table: Mapping[str, Any], key: str) -> list[Any]:
    value = table.get(key, [])
    return value if isinstance(value, list) else str(value).split(",")


def _check_figures(study: Study) -> None:
    what = f"conf/experiment/{study.name}.yaml: figures"
    allowed = {
        "x": ("epoch", "time", *figures.SO_FAR, "nodes", "staleness"),
        "y": tuple(figures.QUANTITIES),
        "published": PAPERS,
    }
    for asked in study.figures:
        for key, value in asked.items():
            if key not in FIGURE:
                raise ConfigError(f"{what}: {key}: there is no such key; {nearest(key, FIGURE)}")
            if key in allowed and value not in allowed[key]:
                raise ConfigError(f"{what}: {key}: {value}: cannot be drawn; {nearest(str(value), allowed[key])}")
            if key == "ends" and not isinstance(value, bool):
                raise ConfigError(f"{what}: ends: {value}: must be true or false")
            if key in ("by", "where") and not isinstance(value, list):
                raise ConfigError(f"{what}: {key}: {value}: must be a list")
        _check_names(f"{what}: by", asked.get("by", []), frames.SETTINGS)
        for condition in asked.get("where", []):
            key, equals, _ = str(condition).partition("=")
            if not equals:
                raise ConfigError(f"{what}: where: {condition}: write key=value, for example nodes=4")
            if "." not in key:
                _check_names(f"{what}: where", [key], frames.SETTINGS)
        try:
            figures.check_axes(asked.get("x"), asked.get("y"))
        except ValueError as error:
            raise ConfigError(f"{what}: {error}") from error


def _check_names(what: str, names: Sequence[Any], known: Collection[str]) -> None:
    for name in names:
        if name not in known:
            raise ConfigError(str(unknown_name(what, str(name), [*known])))


def figures_of(study: Study, scale: str, runs: Sequence[Run]) -> tuple[list[tuple[str, "Figure"]], list[str]]:
    """Each figure with a name for its file; and what could not be read or drawn.

    One that shows a part of what another does is left out, as where another scale has learners that this one has not.
    """
    _check_figures(study)
    drawn: list[tuple[str, Figure]] = []
    problems: list[str] = []
    wanted: list[tuple[dict[str, Any], dict[str, Any], dict[Path, Run]]] = []
    for asked in study.figures:
        try:
            chosen = {run.folder: run for run in filter_runs(list(runs), asked.get("where", []))}
        except LookupError:  # of runs that are not there, at this scale or yet
            continue
        except ValueError as error:
            problems.append(f"{study.name}: figures: {error}")
            continue
        options = {key: asked.get(key) for key in ("x", "y", "by")} | {"ends": bool(asked.get("ends"))}
        wanted.append((asked, options, chosen))
    for asked, options, chosen in wanted:
        if any(options == other and chosen.keys() < others.keys() for _, other, others in wanted):
            continue
        try:
            marks = times_by_nodes(asked["published"]) if "published" in asked and scale != "laptop" else []
            figure, name, unread = figures.draw([*chosen.values()], **options, marks=marks)
        except KeyError:  # a LookupError too, but ours to mend
            raise
        except (LookupError, ValueError) as error:
            problems.append(f"{study.name}: {error}")
            continue
        drawn.append(("-".join([study.stem, *asked.get("where", []), name]), figure))
        problems += unread
    return drawn, problems
