"""Compose command lines into configurations. Hydra is imported only when there is something to compose.

A cell is one configuration of a command line. A sweep (-m) has several.
"""

import contextlib
import os
import shlex
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from distsgd import models
from distsgd.runner.config import checked, conf_dir
from distsgd.runner.configuration.typed import FLAGS_WITH_VALUE, own_folders, without_folders
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.machine.slurm import why_no_slurm
from distsgd.runner.schema import ComposedCell

SWEEP = {"-m", "--multirun"}
_COMPOSERS: dict[str, Any] = {}
"""A composer of the built-in options for each meaning of launcher=auto. A user's files may change, so are not kept."""


def compose(arguments: list[str]) -> list[ComposedCell]:
    """Return every cell of a command line."""
    if not _has_hydra_flags(arguments):
        [cells] = _compose_quickly([arguments])
        if len(cells) == 1 or SWEEP & {*arguments}:  # otherwise Hydra reports the missing -m
            return cells
    return _compose_as_hydra(arguments)


def compose_all(lines: list[list[str]]) -> list[list[ComposedCell]]:
    """Return the cells of each line. If there are several lines, an error names its line."""
    if len(lines) > 1 and not any(map(_has_hydra_flags, lines)):
        return _compose_quickly(lines)
    composed = []
    for line in lines:
        with naming(line, len(lines) > 1):
            composed.append(compose(line))
    return composed


def compose_built_in(lines: list[list[str]]) -> list[ComposedCell]:
    """Return the cells of all lines without the user's own options, which may replace a paper's."""
    own = {name: os.environ.pop(name) for name in ("DISTSGD_CONFIG_DIR", "DISTSGD_LAUNCHER") if name in os.environ}
    try:
        return [cell for cells in compose_all(lines) for cell in cells]
    finally:
        os.environ.update(own)


@contextlib.contextmanager
def naming(line: list[str], needed: bool = True) -> Iterator[None]:
    """Add the command line to the message of an error. The error keeps its key and value."""
    try:
        yield
    except ConfigError as error:
        if needed:
            error.args = (f"{error}\n(in the line: {shlex.join(line)})",)
        raise


def in_hydras_order(arguments: list[str]) -> list[str]:
    """Move the overrides before the flags. Hydra does not accept overrides on both sides of a flag."""
    overrides: list[str] = []
    flags: list[str] = []
    for previous, word in zip(["", *arguments], arguments, strict=False):
        (flags if word.startswith("-") or previous in FLAGS_WITH_VALUE else overrides).append(word)
    return overrides + flags


def _has_hydra_flags(line: list[str]) -> bool:
    return any(word.startswith("-") and word not in SWEEP for word in without_folders(line)[0])


def _compose_quickly(lines: list[list[str]], only_count: bool = False) -> list[list[ComposedCell]]:
    """Compose each line as a sweep, whether or not it has -m. First refuse too many runs."""
    from hydra import initialize_config_dir
    from hydra.core.global_hydra import GlobalHydra

    from distsgd.runner.configuration import hydra_errors, sweeps

    composed, count = [], 0
    with _hydra_set_up(lines[0]) as folders, initialize_config_dir(version_base="1.3", config_dir=str(conf_dir())):
        loader = GlobalHydra.instance().config_loader()
        kept, auto = {} if folders else _COMPOSERS, os.environ["RUN_EXPERIMENT_AUTO"]
        composer = kept[auto] = kept.get(auto) or sweeps.Composer(loader, {}, built_in=not folders)
        for line, _ in map(without_folders, lines):
            with naming(line, len(lines) > 1), hydra_errors.explained(line, folders):
                count += composer.count([word for word in line if word not in SWEEP])
        sweeps.check_count(count)
        for line, _ in map(without_folders, [] if only_count else lines):
            with naming(line, len(lines) > 1), hydra_errors.explained(line, folders):
                composed.append([*composer.line([word for word in line if word not in SWEEP])])
    return composed


def _compose_as_hydra(arguments: list[str]) -> list[ComposedCell]:
    """Pass a line to Hydra's own main function. Most flags, such as --cfg, print something and give no cell."""
    import hydra
    from hydra.core.hydra_config import HydraConfig

    from distsgd.runner.configuration import sweeps

    words, _ = without_folders(arguments)
    without_flags = [word for word in arguments if word not in words or ("=" in word and word[0] != "-")]
    if SWEEP & {*words}:
        _compose_quickly([without_flags], only_count=True)
    if {"--cfg", "-c"} & {*words}:  # Hydra does not know that a model may choose the optimizer
        config, _ = _compose_quickly([without_flags])[0][0]
        if (optimizer := config.choices["optimizer"]) == models.traits(config.model.get("_target_")).optimizer:
            words.append(f"optimizer={optimizer}")
    cells: list[ComposedCell] = []

    @hydra.main(version_base="1.3", config_path=str(conf_dir()), config_name="config")
    def collect(merged: Any) -> None:
        choices, typed = dict(HydraConfig.get().runtime.choices), list(HydraConfig.get().overrides.task)
        cells.append((checked(sweeps.to_composed(merged, choices, typed), typed), typed))

    with _hydra_set_up(arguments), tempfile.TemporaryDirectory() as scratch:
        os.environ["RUN_EXPERIMENT_SCRATCH"] = scratch  # for Hydra's record of a sweep, which nobody reads
        os.environ["HYDRA_FULL_ERROR"] = "1"  # raise errors instead of printing them
        argv, sys.argv = sys.argv, [sys.argv[0], *in_hydras_order(sweeps.with_graph_files(words))]
        try:
            collect()
        finally:
            sys.argv = argv
    return cells


@contextlib.contextmanager
def _hydra_set_up(arguments: list[str]) -> Iterator[list[Path]]:
    """Give Hydra the schema, the meaning of launcher=auto and the user's option folders. Yield these folders."""
    from distsgd.runner.configuration import hydra_errors, option_files

    folders = own_folders(arguments)
    option_files.look_into(folders)
    launcher = os.environ.get("DISTSGD_LAUNCHER") or ("local" if why_no_slurm() else "slurm")
    allowed = "must be slurm, local, or a launcher of your own"
    require(launcher not in ("auto", "simulated"), "DISTSGD_LAUNCHER", launcher, allowed, "unset it")
    os.environ["RUN_EXPERIMENT_AUTO"] = launcher
    if str(Path.cwd()) not in sys.path:
        sys.path.append(str(Path.cwd()))  # the user's code may be in the current directory
    with hydra_errors.explained(arguments, folders):
        yield folders
