"""Find and filter the runs in a results folder. An unreadable run gets a `problem` and never stops a report."""

import contextlib
import itertools
import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Any

from distsgd.core.conf.letters import PERIODS
from distsgd.errors import as_typed, require
from distsgd.runner.runs import archives, configured
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import as_meant, natural_order, shorten, unknown_name
from distsgd.runner.runs.run import Run, is_scalar, read
from distsgd.runner.settings import config as configs
from distsgd.runner.settings.identity import GROUPS, as_before, flat, ledger
from distsgd.runner.settings.setting import Setting

Notify = Callable[[str], None]
_RUN_FILES = {"config.yaml", "state.json", "summary.json"}
_SYSTEM_FILES = {"desktop.ini", "Thumbs.db", "Icon\r", "__MACOSX", "lost+found"}
TRIAL_KEYS = ("trial", "tuning.trial")  # a condition on one of these asks for tuning runs
_MAX_DEPTH = 8  # levels of folders to search


def find_runs(
    results_dir: Path | str, experiment: str | None = None, where: Iterable[str] = (), tell: Notify = lambda note: None
) -> list[Run]:
    """Return the runs below `results_dir`/runs/`experiment`, sorted by path, or raise LookupError if there are none.

    Subfolders count: `sgp` includes `sgp/table1`. `filter_runs` explains `where`.
    """
    root = Path(results_dir) / "runs"
    if experiment and not (root / experiment).is_dir():
        experiment = experiment.replace(":", ".")  # the runs of algorithm=mine:Mine are in mine.Mine
    start = root / (experiment or "")
    outside = experiment is not None and os.path.normpath(experiment).split("/")[0] in ("", ".", "..")
    if experiment is not None and (outside or not (start.is_dir() or _runs_below(start, root))):
        every = _runs_below(root, root)
        if found := in_place_of(experiment, every, tell):
            return filter_runs(found, where)
        if known := {run.group for run in every} - {"."}:
            raise unknown_name("experiment", experiment, known)
    runs = _without_copies(_runs_below(start, root))
    if any(run.status != "foreign" for run in runs):
        return filter_runs(runs, where)
    if problems := [run.problem for run in runs if run.problem and not run.stray]:
        raise LookupError("\n".join([f"nothing in {start} can be read:", *problems]))
    command = f"run-experiment experiment={experiment}" if experiment else "run-experiment algorithm=sgp nodes=4"
    raise LookupError(f"no runs in {start}. Make one with `{command}`, or say where they are with --results-dir.")


def in_place_of(option: str, runs: Iterable[Run], notify: Notify) -> list[Run]:
    """Return the runs in which `algorithm._target_` replaced this option. Older scripts find them by its name."""
    found = []
    for run in runs:
        if "." in run.group and run.readable and run.group == run.values.get("algorithm"):
            with contextlib.suppress(ValueError):
                choices = configured.part(RunFolder(run.folder).config_file, "choices")
                if configs.select(choices, "choices.algorithm") == option:
                    found.append(run)
    if classes := shorten(sorted({run.group for run in found})):
        notify(f"{option} has no runs; using those of {classes}, which replaced it through algorithm._target_")
    return found


def finished(preset: str, results_dirs: Iterable[Path]) -> tuple[dict[str, Run], list[str]]:
    """Return a preset's finished runs by identity, and what could not be read. The first folder with a run wins."""
    runs, problems = of_preset(preset, results_dirs)
    return {name: run for name, run in runs.items() if run.summary is not None}, problems


def of_preset(preset: str, results_dirs: Iterable[Path]) -> tuple[dict[str, Run], list[str]]:
    """Like `finished`, but also return the runs that have finished in none of the folders."""
    found = [run for place in results_dirs for run in _runs_below(place / "runs" / preset, place / "runs")]
    runs: dict[str, Run] = {}
    for run in sorted(found, key=lambda run: run.summary is None):
        if not run.problem:
            runs.setdefault(run.identity, run)
    return runs, [f"skipped {run.problem}" for run in found if run.problem]


def runs_in(folder: Path, group: str) -> list[Run]:
    """Return the runs in the folder of a group, such as results/runs/sgp/virtual for `sgp/virtual`."""
    return _runs_below(folder, (folder, *folder.parents)[len(Path(group).parts)])


def read_run(run: Run) -> Run:
    """Read the run's folder again."""
    try:
        file_names = [path.name for path in run.folder.iterdir()]
    except OSError as error:
        return Run(run.folder, run.group, "foreign", problem=f"{run.folder}: {error.strerror}")
    return read(run.folder, run.group, file_names)


def is_trial(run: Run) -> bool:
    """Return whether a run, finished or not, belongs to the search for a learning rate."""
    return run.readable and "tuning.trial=true" in (run.values.get("settings") or "")


def without_trials(runs: list[Run], where: Iterable[str] = ()) -> list[Run]:
    """Leave out the runs that only chose a learning rate, unless a condition is about `tuning.trial`."""
    if any(Setting.of(condition).key in TRIAL_KEYS for condition in where):
        return runs
    kept = [run for run in runs if not is_trial(run)]
    if runs and not kept:
        remedy = "repeat their command for the final runs, or show them with --where tuning.trial=true"
        raise LookupError(f"there are only tuning runs so far; {remedy}")
    return kept


def filter_runs(runs: list[Run], where: Iterable[str], tell: Notify = lambda note: None) -> list[Run]:
    """Keep the runs that meet every condition `key=value[,value]`, or raise LookupError if none does.

    A key is looked up in the summary, then in the configuration. Unreadable runs stay, so that they can be reported.
    """
    for condition in where:
        key, wanted, _ = Setting.of(condition)
        form = "write key=value or key=value,value, for example --where nodes=4"
        require(key and "=" in condition, "--where", condition, form)
        known = {name for run in runs if run.readable for name in run.values}
        values = {run.folder: run.values.get(key) for run in runs if run.readable}
        if known and key not in known:
            runs, values = configured_values(runs, in_full(key, runs), known)
        options = [wanted, *wanted.split(",")]  # a single value may contain commas too
        matches = {option: {path for path, value in values.items() if is_equal(value, option)} for option in options}
        if not (matching := set().union(*matches.values())):
            present = ["null" if value is None else value for value in sorted({*values.values()}, key=natural_order)]
            raise LookupError(f"no run with {condition}; {key} is {shorten(present) if present else 'in no run'}")
        for option in options[1:]:
            if not matches[option] and not matches[wanted]:
                tell(f"--where {condition}: there is no run with {key}={option}")
        runs = [run for run in runs if not run.readable or run.folder in matching]
    return runs


def is_equal(value: Any, typed: str) -> bool:
    if value is None or isinstance(value, bool):
        return typed.lower() in (("null", "none", "") if value is None else (str(value).lower(),))
    if isinstance(value, str):
        is_same = as_meant(value) in (as_meant(typed), typed.replace(":", "."))  # `module:name` is stored with a dot
        return is_same or (value[:1] in ("{", "[") and value == typed.replace(" ", ""))
    try:
        return bool(as_meant(float(typed)) == as_meant(value))
    except ValueError:
        return False


def in_full(name: str, runs: Iterable[Run]) -> str:
    """Expand a short name: period means algorithm.period, if no other group of these runs has such a key.

    A letter such as H stays if it means different keys in these runs, as after a sweep over methods.
    """
    runs = [run for run in runs if run.readable]
    if "." in name or name in GROUPS or name in ledger()[""] or any(name in run.values for run in runs):
        return name
    if name in PERIODS:
        meant = {run.key_for(name) for run in runs} - {name}
        return meant.pop() if len(meant) == 1 else name
    keys = set()
    for run, key in itertools.product(runs, (f"{group}.{name}" for group in GROUPS)):
        with contextlib.suppress(ValueError):  # `configured_values` reports that
            keys |= {key} if configs.has(configured.part(RunFolder(run.folder).config_file, key), key) else set()
    require(len(keys) < 2, name, ..., f"could be {' or '.join(sorted(keys))}", "write one of them")
    return keys.pop() if keys else name


def configured_values(
    runs: list[Run], key: str, known: Iterable[str] = (), option: str = "--where"
) -> tuple[list[Run], dict[Path, Any]]:
    """Look up a key in each config.yaml. Return the runs, marked corrupt if that fails, and the values by folder."""
    runs, suggestions, values = list(runs), set(known), dict[Path, Any]()
    for index, run in enumerate(runs):
        if not run.readable:
            continue
        dotted = key_in(run, key)
        path = RunFolder(run.folder).config_file
        try:
            config = configured.part(path, dotted)
        except ValueError as error:
            problem = f"{path}: cannot be read ({str(error).splitlines()[0]}); it is needed for {dotted}"
            runs[index] = replace(run, status="corrupt", summary=None, problem=problem)
            continue
        if configs.has(config, dotted):
            values[run.folder] = configs.select(config, dotted)
            continue
        choices = configured.part(path, "choices").get("choices", {})  # the run may be older than the key
        if default := {dotted: "none"} if key in GROUPS and choices else as_before(dotted, choices):
            values[run.folder] = default[dotted]
        elif "." in dotted and not values:
            suggestions |= {name for name, _ in flat(config)}
    if not values:
        raise unknown_name(option, key, suggestions)
    return runs, {path: as_cell(key, value) for path, value in values.items()}


def key_in(run: Run, name: str) -> str:
    """Return the key of a run's configuration that holds a setting."""
    return f"choices.{name}" if name in GROUPS else run.key_for(name)


def as_cell(key: str, value: Any) -> Any:
    """Return a configured value as tables show it and filters match it. A user's function goes by its name."""
    if key in ("problem.loss", "problem.scores") and isinstance(value, dict):
        return value.get("_target_")
    return as_meant(value if is_scalar(value) else as_typed(value))


def _runs_below(folder: Path, root: Path) -> list[Run]:
    """Return the runs below a folder, including those in an archive of it or of one of its parents."""
    runs = list(_walk(folder, root))
    for above in (folder, *folder.parents):
        if above != root and above.is_relative_to(root) and (archive := archives.archive_of(above)).is_file():
            packed = _archived(archive, root)
            runs += (run for run in packed if folder == above or run.folder == archive or folder in run.folder.parents)
    return sorted(runs, key=lambda run: run.folder)


def _archived(archive: Path, root: Path) -> list[Run]:
    """Return the runs in an archive, except those that were unpacked: their folders may be newer."""
    try:
        with archive.open("rb"):  # the cache must not hide a missing permission
            status = archive.stat()
        runs = _load_archive(archive, root, status.st_mtime_ns, status.st_size)
    except (OSError, ValueError) as error:
        problem = f"{archive}: {error.strerror}" if isinstance(error, OSError) else str(error)
        return [Run(archive, _group(archive, root), "foreign", problem=problem)]
    return [run for run in runs if not run.folder.exists()]


@lru_cache(maxsize=64)  # a report asks for the same archive once for each study
def _load_archive(archive: Path, root: Path, changed_ns: int, size: int) -> list[Run]:
    return [read(folder, _group(folder, root), names) for folder, names in archives.opened(archive).items()]


def _walk(folder: Path, root: Path, depth: int = 0) -> Iterator[Run]:
    try:
        with os.scandir(folder) as entries:
            is_folder = {entry.name: entry.is_dir() for entry in entries if not _is_ignored(entry)}
    except OSError as error:
        if not isinstance(error, FileNotFoundError):
            yield Run(folder, _group(folder, root), "foreign", problem=f"{folder}: {error.strerror}")
        return
    if folder != root and not _RUN_FILES.isdisjoint(is_folder):
        yield read(folder, _group(folder, root), is_folder)
        return
    for path in (folder / name for name in is_folder):
        if is_folder[path.name]:
            yield from _walk(path, root, depth + 1) if depth < _MAX_DEPTH else ()
        elif path.name.endswith(archives.ENDING):
            yield from _archived(path, root)
        else:
            yield Run(path, _group(path, root), "foreign", problem=f"{path}: not part of a run", stray=True)


def _is_ignored(entry: os.DirEntry[str]) -> bool:
    """Ignore hidden files, files of the operating system, an unpacked archive's code, and links to a parent folder."""
    if entry.name.startswith(".") or entry.name in _SYSTEM_FILES or archives.is_code(Path(entry.path)):
        return True
    return entry.is_symlink() and Path(entry.path).parent.resolve().is_relative_to(os.path.realpath(entry.path))


def _group(folder: Path, root: Path) -> str:
    return folder.parent.relative_to(root).as_posix() if folder != root else "."


def _without_copies(runs: list[Run]) -> list[Run]:
    """Count each run once despite backups and links, and add a notice for each folder of copies.

    The original lies below its own experiment or algorithm. If there is no original, the most advanced copy counts.
    """
    by_identity, copies = defaultdict(list), defaultdict(list)
    for run in runs:
        if run.readable:
            by_identity[run.identity].append(run)
    for same in (each for each in by_identity.values() if len(each) > 1):
        originals = [run for run in same if run.group == (run.values.get("experiment") or run.values.get("algorithm"))]
        originals = originals or [max(same, key=lambda run: (run.summary is not None, str(run.state.get("updated"))))]
        for run in same:
            if run not in originals:
                copies[run.folder.parent, run.group, originals[0].folder.parent].append(run.folder)
    skipped = {folder for folders in copies.values() for folder in folders}
    runs = [run for run in runs if run.folder not in skipped]
    for (place, group, home), folders in sorted(copies.items()):
        several = f"{place}: {len(folders)} runs in it are copies of those in {home}"
        problem = several if len(folders) > 1 else f"{folders[0]}: is a copy of the run in {home}"
        runs.append(Run(place, group, "foreign", problem=problem))
    return runs
