"""Find the runs below a results folder and read them.

A report must come out whatever lies there: what cannot be read becomes a `Run` with a `problem`, never an exception.
"""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Any

from distsgd.runner import config as configs
from distsgd.runner.identity import GROUPS, as_before, as_typed, flat
from distsgd.runner.runs import archives, configured
from distsgd.runner.runs.copies import without_copies
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import natural_order, shorten, unknown_name
from distsgd.runner.runs.run import Run, is_scalar, read

_RUN_FILES = {"config.yaml", "state.json", "summary.json"}
_OF_SYSTEMS = {"desktop.ini", "Thumbs.db", "Icon\r", "__MACOSX", "lost+found"}
_STRAY = "not part of a run"
_DEEPEST = 8  # levels below runs/


def _makes_one(experiment: str | None) -> str:
    """What would put a run there."""
    return f"experiment={experiment}" if experiment else "algorithm=sgp nodes=4"


def find_runs(
    results_dir: Path | str,
    experiment: str | None = None,
    where: Iterable[str] = (),
    tell: Callable[[str], None] = lambda note: None,
) -> list[Run]:
    """Return the runs below `results_dir`/runs, in the order of their paths.

    `experiment` keeps the runs of an experiment or algorithm and of everything below it (`sgp` keeps `sgp/table1`).
    Each entry of `where` is `key=value` or `key=value,value`; all must hold. Keys are of summaries or, where these have
    none of that name, of the configuration (algorithm.overlap). Runs that could not be read are kept, for the reader
    to be told. Raises LookupError where there is nothing to report, ValueError for an unknown experiment or key.
    """
    root = Path(results_dir) / "runs"
    if experiment is not None and not (_is_below(experiment) and _is_there(root / experiment, root)):
        every = sorted(_walk(root, root, 0), key=lambda run: run.folder)
        if found := in_place_of(experiment, every, tell):
            return filter_runs(found, where)
        known = sorted({run.group for run in every} - {"."})
        if known:
            raise unknown_name("experiment", experiment, known)
    start = root / experiment if experiment is not None else root
    runs = without_copies(sorted(_below(start, root), key=lambda run: run.folder))
    if not any(run.status != "foreign" for run in runs):
        if problems := [run.problem for run in runs if run.problem and not run.problem.endswith(_STRAY)]:
            raise LookupError("\n".join([f"nothing in {start} can be read:", *problems]))
        raise LookupError(
            f"no runs in {start}. Make one with `run-experiment {_makes_one(experiment)}`, "
            "or say where they are with --results-dir."
        )
    return filter_runs(runs, where)


def in_place_of(option: str, runs: Iterable[Run], tell: Callable[[str], None]) -> list[Run]:
    """The runs whose `algorithm._target_` replaced this option. Scripts for released versions call them by its name."""
    found = []
    for run in runs:
        if "." in run.group and run.readable and run.group == run.values.get("algorithm"):
            with contextlib.suppress(ValueError):
                choices = configured.part(RunFolder(run.folder).config_file, "choices")
                if configs.select(choices, "choices.algorithm") == option:
                    found.append(run)
    if found:
        classes = shorten(sorted({run.group for run in found}))
        tell(f"{option} has no runs; using those of {classes}, which replaced it through algorithm._target_")
    return found


def _is_below(name: str) -> bool:
    """Whether a path leads to something inside a folder; a link there may lead anywhere."""
    parts = Path(os.path.normpath(name)).parts
    return bool(parts) and parts[0] not in ("..", "/")


def finished(preset: str, results_dirs: Iterable[Path]) -> tuple[dict[str, Run], list[str]]:
    """The finished runs below each results_dir/runs/<preset> by identity, the first place first; and what is wrong."""
    runs: dict[str, Run] = {}
    problems = []
    for place in results_dirs:
        for run in sorted(_below(place / "runs" / preset, place / "runs"), key=lambda run: run.folder):
            if run.problem:
                problems.append(f"skipped {run.problem}")
            elif run.summary is not None:
                runs.setdefault(run.identity, run)
    return runs, problems


def read_run(run: Run) -> Run:
    """The run as it stands now."""
    try:
        inside = [path.name for path in run.folder.iterdir()]
    except OSError as error:
        return _unreadable(run.folder, run.group, error)
    return read(run.folder, run.group, inside)


def _unreadable(path: Path, group: str, error: OSError) -> Run:
    return Run(path, group, "foreign", problem=f"{path}: {error.strerror}")


def filter_runs(runs: list[Run], where: Iterable[str], tell: Callable[[str], None] = lambda problem: None) -> list[Run]:
    """Keep the runs of which each `key=value[,value]` holds and those that could not be read; raises as `find_runs`.

    Args:
        tell: called for each value of several that no run has.
    """
    for condition in where:
        key, equals, wanted = condition.partition("=")
        if not equals or not key:
            raise ValueError(f"--where {condition}: write key=value or key=value,value, for example --where nodes=4")
        readable = [run for run in runs if run.readable]
        known = {name for run in readable for name in run.values}
        if key in known or not readable:
            its = {run.folder: run.values.get(key) for run in readable}
        else:
            runs, its = configured_values(runs, key, known)
        runs = [run for run in runs if not run.readable or (run.folder in its and _matches(its[run.folder], wanted))]
        if not any(run.readable for run in runs):
            there = [_plain(value) for value in sorted({*its.values()}, key=natural_order)]
            raise LookupError(f"no run with {condition}; {key} is {shorten(there) if there else 'in no run'}")
        if not any(_equals(value, wanted) for value in its.values()):
            for one in wanted.split(","):
                if not any(_equals(value, one) for value in its.values()):
                    tell(f"--where {condition}: there is no run with {key}={one}")
    return runs


def configured_values(
    runs: list[Run], key: str, known: Iterable[str] = (), option: str = "--where"
) -> tuple[list[Run], dict[Path, Any]]:
    """The runs, corrupt where their configuration cannot be read, and what those that have the key there say of it.

    Raises:
        ValueError: none has it; with what else the option takes, `known`.
    """
    found: list[Run] = []
    its: dict[Path, Any] = {}
    others: set[str] = set()
    asked, key = key, f"choices.{key}" if key in GROUPS else key
    for run in runs:
        path = RunFolder(run.folder).config_file
        try:
            config = configured.part(path, key) if run.readable else {}
        except ValueError as error:
            problem = f"{path}: cannot be read ({str(error).splitlines()[0]}); {key} stands in it"
            run, config = replace(run, status="corrupt", summary=None, problem=problem), {}
        found.append(run)
        before: dict[str, Any] = {}
        if run.readable and not configs.has(config, key):
            choices = configured.part(path, "choices").get("choices", {})
            before = {key: "none"} if asked != key and choices else as_before(key, choices)
        if before or configs.has(config, key):
            value = before[key] if before else configs.select(config, key)
            its[run.folder] = value if is_scalar(value) else as_typed(value)
        elif "." in key and not its:
            others |= {name for name, _ in flat(config)}
    if not its:
        raise unknown_name(option, asked, sorted({*known, *others}))
    return found, its


def _is_there(folder: Path, root: Path) -> bool:
    return folder.is_dir() or next(_below(folder, root), None) is not None


def _below(folder: Path, root: Path) -> Iterator[Run]:
    """The runs in a folder, and in archives that stand for it or for what it lies in."""
    yield from _walk(folder, root, 0)
    for above in (folder, *folder.parents):
        if above != root and above.is_relative_to(root) and (archive := archives.archive_of(above)).is_file():
            yield from (
                run
                for run in _archived(archive, root)
                if run.folder == archive or folder in (above, *run.folder.parents)
            )


def _archived(archive: Path, root: Path) -> Iterator[Run]:
    try:
        with archive.open("rb"):
            status = archive.stat()
    except OSError as error:
        yield _unreadable(archive, _group(archive, root), error)
        return
    for run in _packed(archive, root, status.st_mtime_ns, status.st_size):
        if run.folder == archive or not Path(run.folder).exists():  # or else it has been unpacked, and may be newer
            yield run


@lru_cache(maxsize=64)
def _packed(archive: Path, root: Path, changed_ns: int, size: int) -> list[Run]:
    """The runs in an archive as it stands: a report asks for those of a preset once for each study."""
    try:
        kept = archives.opened(archive)
    except ValueError as error:
        return [Run(archive, _group(archive, root), "foreign", problem=str(error))]
    return [read(folder, _group(folder, root), names) for folder, names in kept.items()]


def _walk(folder: Path, root: Path, depth: int) -> Iterator[Run]:
    """Yield the runs in `folder` and below it; a folder that holds a run's files is a run, not searched further."""
    try:
        with os.scandir(folder) as entries:
            inside = {entry.name: entry.is_dir() for entry in entries if not _is_passed_over(entry)}
    except FileNotFoundError:
        return
    except OSError as error:
        yield _unreadable(folder, _group(folder, root), error)
        return
    if folder != root and not _RUN_FILES.isdisjoint(inside):
        yield read(folder, _group(folder, root), inside)
        return
    for name, is_folder in inside.items():
        if name.endswith(archives.ENDING) and not is_folder:
            yield from _archived(folder / name, root)
        elif not is_folder:
            problem = f"{folder / name}: {_STRAY}"
            yield Run(folder / name, _group(folder / name, root), "foreign", problem=problem)
        elif depth < _DEEPEST:
            yield from _walk(folder / name, root, depth + 1)


def _is_passed_over(entry: os.DirEntry[str]) -> bool:
    """What systems leave in folders, and links that lead back to a folder in which they are."""
    if entry.name.startswith(".") or entry.name in _OF_SYSTEMS:
        return True
    return entry.is_symlink() and Path(entry.path).parent.resolve().is_relative_to(Path(entry.path).resolve())


def _group(folder: Path, root: Path) -> str:
    return folder.parent.relative_to(root).as_posix() if folder != root else "."


def _matches(value: Any, wanted: str) -> bool:
    return _equals(value, wanted) or ("," in wanted and any(_equals(value, one) for one in wanted.split(",")))


def _equals(value: Any, wanted: str) -> bool:
    if value is None or isinstance(value, bool):
        return wanted.lower() in (("null", "none", "") if value is None else (str(value).lower(),))
    if isinstance(value, str):
        return value == wanted or (value[:1] in ("{", "[") and value == wanted.replace(" ", ""))
    try:
        return bool(float(wanted) == value)
    except ValueError:
        return False


def _plain(value: Any) -> str:
    return "null" if value is None else str(value)
