"""Compose requests into configurations. Hydra is imported only when there is something to compose."""

import contextlib
import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from distsgd import models
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.machine.slurm import why_no_slurm
from distsgd.runner.request.request import ComposedRun, Request
from distsgd.runner.settings.config import conf_dir

_COMPOSERS: dict[str, Any] = {}
"""A composer of the built-in options for each meaning of launcher=auto. A user's files may change, so are not kept."""


def compose(request: Request) -> list[ComposedRun]:
    """Return every run of a request."""
    if not _has_hydra_flags(request):
        [cells] = _compose_quickly([request])
        if len(cells) == 1 or request.is_sweep:  # otherwise Hydra reports the missing -m
            return cells
    return _compose_as_hydra(request)


def compose_all(lines: Sequence[Request]) -> list[list[ComposedRun]]:
    """Return the cells of each line. If there are several lines, an error names its line."""
    if len(lines) > 1 and not any(map(_has_hydra_flags, lines)):
        return _compose_quickly(lines)
    composed = []
    for line in lines:
        with naming(line, len(lines) > 1):
            composed.append(compose(line))
    return composed


def compose_built_in(lines: Sequence[Request]) -> list[ComposedRun]:
    """Return the cells of all lines without the user's own options, which may replace a paper's."""
    own = {name: os.environ.pop(name) for name in ("DISTSGD_CONFIG_DIR", "DISTSGD_LAUNCHER") if name in os.environ}
    try:
        return [cell for cells in compose_all(lines) for cell in cells]
    finally:
        os.environ.update(own)


@contextlib.contextmanager
def naming(line: Request, needed: bool = True) -> Iterator[None]:
    """Add the command line to the message of an error. The error keeps its key and value."""
    try:
        yield
    except ConfigError as error:
        if needed:
            error.args = (f"{error}\n(in the line: {line})",)
        raise


def _has_hydra_flags(line: Request) -> bool:
    return any(word.startswith("-") for word in line.flags)


def _compose_quickly(lines: Sequence[Request], only_count: bool = False) -> list[list[ComposedRun]]:
    """Compose each line as a sweep, whether or not it has -m. First refuse too many runs."""
    from hydra import initialize_config_dir
    from hydra.core.global_hydra import GlobalHydra

    from distsgd.runner.request import hydra_errors, sweeps

    composed, count = [], 0
    with _hydra_set_up(lines[0]) as folders, initialize_config_dir(version_base="1.3", config_dir=str(conf_dir())):
        loader = GlobalHydra.instance().config_loader()
        kept, auto = {} if folders else _COMPOSERS, os.environ["RUN_EXPERIMENT_AUTO"]
        composer = kept[auto] = kept.get(auto) or sweeps.Composer(loader, {}, built_in=not folders)
        for line in lines:
            with naming(line, len(lines) > 1), hydra_errors.explained(_overrides(line), folders):
                count += composer.count(_overrides(line))
        sweeps.check_count(count)
        for line in [] if only_count else lines:
            with naming(line, len(lines) > 1), hydra_errors.explained(_overrides(line), folders):
                composed.append([*composer.line(_overrides(line), line.short_names)])
    return composed


def _overrides(line: Request) -> list[str]:
    """Return the words for Hydra's parser, which refuses the stray ones."""
    return [*map(str, line), *line.flags]


def _compose_as_hydra(request: Request) -> list[ComposedRun]:
    """Pass a line to Hydra's own main function. Most flags, such as --cfg, print something and give no cell."""
    import hydra
    from hydra.core.hydra_config import HydraConfig

    from distsgd.runner.request import sweeps

    without_flags = Request(request.settings, request.folders)
    words = [*map(str, request)]
    if request.is_sweep:
        _compose_quickly([without_flags], only_count=True)
    if {"--cfg", "-c"} & {*request.flags}:  # Hydra does not know that a model may choose the optimizer
        config, _ = _compose_quickly([without_flags])[0][0]
        if (optimizer := config.choices["optimizer"]) == models.traits(config.model.get("_target_")).optimizer:
            words.append(f"optimizer={optimizer}")
    flags = [*request.flags, *(["-m"] if request.is_sweep else [])]
    cells: list[ComposedRun] = []

    @hydra.main(version_base="1.3", config_path=str(conf_dir()), config_name="config")
    def collect(merged: Any) -> None:
        choices, typed = dict(HydraConfig.get().runtime.choices), list(HydraConfig.get().overrides.task)
        cells.append(sweeps.finished(sweeps.to_composed(merged, choices, typed), typed))

    with _hydra_set_up(request), tempfile.TemporaryDirectory() as scratch:
        os.environ["RUN_EXPERIMENT_SCRATCH"] = scratch  # for Hydra's record of a sweep, which nobody reads
        os.environ["HYDRA_FULL_ERROR"] = "1"  # raise errors instead of printing them
        argv, sys.argv = sys.argv, [sys.argv[0], *sweeps.with_graph_files(words), *flags]
        try:
            collect()
        finally:
            sys.argv = argv
    return cells


@contextlib.contextmanager
def _hydra_set_up(request: Request) -> Iterator[list[Path]]:
    """Give Hydra the schema, the meaning of launcher=auto and the user's option folders. Yield these folders."""
    from distsgd.runner.request import hydra_errors, option_files

    folders = request.option_folders()
    option_files.look_into(folders)
    launcher = os.environ.get("DISTSGD_LAUNCHER") or ("local" if why_no_slurm() else "slurm")
    allowed = "must be slurm, local, or a launcher of your own"
    require(launcher not in ("auto", "simulated"), "DISTSGD_LAUNCHER", launcher, allowed, "unset it")
    os.environ["RUN_EXPERIMENT_AUTO"] = launcher
    if str(Path.cwd()) not in sys.path:
        sys.path.append(str(Path.cwd()))  # the user's code may be in the current directory
    with hydra_errors.explained(request.words, folders):
        yield folders
