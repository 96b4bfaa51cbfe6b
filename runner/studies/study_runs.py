"""Compose the runs of a study and find them on disk."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from distsgd.runner import identity
from distsgd.runner.config import known_lr
from distsgd.runner.configuration.compose import compose_all
from distsgd.runner.errors import ConfigError
from distsgd.runner.runs import configured
from distsgd.runner.runs.finding import finished
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import Run
from distsgd.runner.schema import Composed, Settings
from distsgd.runner.studies import catalogue

MACHINE_KEYS = {"launcher", "device", "backend", "threads_per_worker"}
FILLED_IN = {"gpus_per_node", "batch_size", "optimizer.lr", "code", "data_fingerprint"}
"""Keys that `resolve` fills in. A composed configuration may have no value for them."""


def cells_of(study: catalogue.Study, scale: str) -> list[Composed]:
    """Return the composed configuration of each run of a study."""
    composed = [config for line in compose_all(study.commands(scale)) for config, _ in line]
    return [*{identity.identity(config): config for config in composed}.values()]


def found(cells: Sequence[Composed], preset: str, places: Sequence[Path]) -> tuple[list[Run], list[str]]:
    """Return the finished runs of the cells, and messages about unreadable runs. Earlier `places` win.

    Runs are found by identity. A run from another machine has another identity, so it is matched by its settings.
    """
    from distsgd.runner.configuration.resolve import Resolver

    runs, problems = finished(preset, places)
    resolve = Resolver()
    here, elsewhere = set(), []
    for config in cells:
        try:
            name = identity.identity(resolve(config))
        except ConfigError:
            name = ""
        if name in runs:
            here.add(name)
        else:
            elsewhere.append(_portable_settings(config) | {"optimizer.lr": known_lr(config)})
    return [run for name, run in runs.items() if name in here or (elsewhere and _is_one_of(run, elsewhere))], problems


def runs_of(studies: Sequence[catalogue.Study], scale: str, places: Sequence[Path]) -> list[Run]:
    """Return the finished runs of studies that share a preset."""
    cells = [cell for study in studies for cell in cells_of(study, scale)]
    return found(cells, studies[0].preset(scale), places)[0]


def _portable_settings(config: Settings) -> dict[str, Any]:
    """Return the settings that determine a run's results on any machine."""
    settings = {key: value for key, value in identity.flat(identity.content(config)) if key not in MACHINE_KEYS}
    return settings | {"simulated": config.launcher.simulated}


def _is_one_of(run: Run, cells: Sequence[dict[str, Any]]) -> bool:
    try:
        stored = _portable_settings(configured.whole(RunFolder(run.folder).config_file))
    except (ValueError, LookupError, TypeError, AttributeError):
        return False

    def agrees(key: str, value: object) -> bool:
        return value == stored.get(key) or (key in FILLED_IN and None in (value, stored.get(key)))

    return any(all(agrees(key, cell.get(key)) for key in cell | stored) for cell in cells)
