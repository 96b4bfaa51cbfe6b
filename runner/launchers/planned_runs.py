"""Cells of a command line: what each is called, the folder in which it begins, what is said of it."""

from __future__ import annotations

import contextlib
import platform
import shlex
import shutil
import sys
from collections import defaultdict
from collections.abc import Sequence
from importlib import metadata
from pathlib import Path

from rich.console import Console

from distsgd.runner import config as configs
from distsgd.runner import names, version
from distsgd.runner.build import targets
from distsgd.runner.configuration import provenance
from distsgd.runner.errors import UnwritableError
from distsgd.runner.identity import method_name
from distsgd.runner.runs import checkpoints, configured
from distsgd.runner.runs.files import Row, write_json, write_text, writing
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.schema import Cell, Config


def title(config: Config) -> str:
    """A run in a few words: sgp (overlap=1) 4 nodes seed 0."""
    nodes = config.nodes
    each = f" x {config.gpus_per_node}" if config.gpus_per_node > 1 else ""
    size = f"{nodes} node{'s' if nodes > 1 else ''}{each}"
    return f"{method_name(config)} {size} seed {config.seed}"


def titles(cells: Sequence[Cell]) -> list[str]:
    """The title of each; of those that have the same but for the seed, with the words that tell them apart."""
    plain = [title(config) for config, _ in cells]
    words = [[word for word in overrides if not word.startswith("seed=")] for _, overrides in cells]
    alike: dict[str, list[set[str]]] = defaultdict(list)
    for name, mine in zip(plain, words, strict=True):
        alike[name.rpartition(" ")[0]].append({*mine})
    common = {name: set.intersection(*each) for name, each in alike.items()}
    told = []
    for name, mine in zip(plain, words, strict=True):
        own = [word for word in mine if word not in common[name.rpartition(" ")[0]]]
        told.append(f"{name}, {' '.join(own)}" if own else name)
    return told


def headings(cells: Sequence[Cell]) -> list[str]:
    """The titles, numbered where there are several."""
    size = len(cells)
    return [f"[{number}/{size}] {name}" if size > 1 else name for number, name in enumerate(titles(cells), 1)]


def say(console: Console, line: str, style: str | None = None) -> None:
    """A line as it stands: no markup, no wrapping."""
    console.print(line, style=style, highlight=False, markup=False, soft_wrap=True)


def finished_before(folder: Path, config: Config) -> str:
    """What is said of a run that has finished and is not made again."""
    config = Config.of(config)
    told = "already finished, skipped (rerun=true runs it again)"
    if provenance.is_unknown(config):
        told += "; it is from before code and data were noted: whether they have changed since is not known"
    try:
        configured.part(RunFolder(folder).config_file, "choices")
    except ValueError:
        told += "; its config.yaml cannot be read, but by its identity it has these settings"
    return told


def beginning(folder: Path, config: Config, last: Row | None) -> str:
    """Where a run begins, and why it is made although the same settings have made one before; "" is as ever.

    Args:
        last: what `open_folder` knew.
    """
    if last is None:
        return provenance.succeeds(folder, config)
    doubt = "; whether your code or data have changed since is not known" if provenance.is_unknown(config) else ""
    return f"goes on from step {last['step']}{doubt}"


def open_folder(
    folder: Path, config: Config, overrides: list[str], status: str = "running", reason: str | None = None
) -> Row | None:
    """Make a run's folder, frozen configuration and all, for an attempt whose `locks.lock` the caller holds.

    An earlier attempt that has left a complete checkpoint is continued in its folder; any other is set aside.

    Returns:
        What is known of that checkpoint (`step`, `restarts`); None where the run begins at its start.

    Raises:
        UnwritableError: there is no room; an attempt that cannot begin leaves no folder.
    """
    config = Config.of(config)
    run = RunFolder(folder)
    last = None if config.rerun or run.status() == "finished" else checkpoints.newest(folder)
    if folder.exists() and last is None:
        if _is_fresh(folder):  # of a sweep that SLURM has not taken as a whole there may be hundreds
            shutil.rmtree(folder)
        else:
            run.set_aside()
    try:
        with writing(folder):
            run.log_folder.mkdir(parents=True, exist_ok=True)
            run.evaluating_file.unlink(missing_ok=True)
            if run.environment_file.exists():  # of an earlier attempt, which goes on now
                run.environment_file.rename(folder / f"environment-{len(list(folder.glob('environment*.json')))}.json")
        write_text(run.overrides_file, "".join(f"{override}\n" for override in overrides))
        write_json(run.environment_file, environment(config))
        write_text(run.config_file, configs.freeze(config))  # from here on the folder is listed as a run
        run.write_state(status, reason)
    except UnwritableError:
        if last is None:
            shutil.rmtree(folder, ignore_errors=True)
        raise
    return last


def _is_fresh(folder: Path) -> bool:
    """Whether an attempt has never begun: there is nothing but what `open_folder` writes."""
    written = {"config.yaml", "overrides.txt", "environment.json", "state.json", "log"}
    return all(path.name in written for path in folder.rglob("*"))


def environment(config: Config) -> Row:
    """Versions of all that computes, host, commit and command, for environment.json."""
    from distsgd.runner.training.process import describe_machine

    commit, dirty = version.commit()
    return {
        **describe_machine(),
        **_packages(config),
        "host": platform.node(),
        "command": shlex.join(sys.argv),
        "working_folder": str(Path.cwd()),
        "distsgd": version.VERSION,
        "commit": commit,
        "dirty": dirty,
    }


def _packages(config: Config) -> dict[str, str]:
    """The versions of installed packages whose classes and functions a run names."""
    found = {}
    named = {target.partition(".")[0] for target in targets(config)}
    for package in sorted({"torchvision", *named} - {"torch", names.PACKAGE, *names.ROOMS}):
        with contextlib.suppress(metadata.PackageNotFoundError):
            found[package] = metadata.version(package)
    return found
