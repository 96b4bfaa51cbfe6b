"""The runs of a study: composed, and found on the disk by their identities."""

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

OF_THE_MACHINE = {"launcher", "device", "backend", "threads_per_worker"}
"""Settings that a machine gives to a run where nobody has chosen."""
FILLED_IN = {"gpus_per_node", "batch_size", "optimizer.lr", "code", "data_fingerprint"}
"""Settings that follow from others where they are left open, and what is known only where there are code and data."""


def cells_of(study: catalogue.Study, scale: str) -> list[Composed]:
    """The composed configurations of all its lines, each once.

    Raises:
        ConfigError: as for `run-experiment`.
    """
    composed = [config for line in compose_all(study.commands(scale)) for config, _ in line]
    return [*{identity.identity(config): config for config in composed}.values()]


def found(cells: Sequence[Composed], preset: str, places: Sequence[Path]) -> tuple[list[Run], list[str]]:
    """The cells that have finished, each once, the first place first; and what could not be read.

    A cell that cannot run here, for want of its data or of a cluster, or has not, may have been run elsewhere: its runs
    are those that have all its settings, whatever the machine.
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
            elsewhere.append(_fixed(config) | {"optimizer.lr": known_lr(config)})
    return [run for name, run in runs.items() if name in here or (elsewhere and _is_one_of(run, elsewhere))], problems


def runs_of(those: Sequence[catalogue.Study], scale: str, places: Sequence[Path]) -> list[Run]:
    """The finished runs of studies that share a preset; errors as `cells_of`."""
    cells = [cell for study in those for cell in cells_of(study, scale)]
    return found(cells, those[0].preset(scale), places)[0]


def _fixed(config: Settings) -> dict[str, Any]:
    """What determines results, whatever the machine; a virtual one is no machine."""
    settings = {key: value for key, value in identity.flat(identity.content(config)) if key not in OF_THE_MACHINE}
    return settings | {"simulated": config.launcher.simulated}


def _is_one_of(run: Run, cells: Sequence[dict[str, Any]]) -> bool:
    try:
        its = _fixed(configured.whole(RunFolder(run.folder).config_file))
    except (ValueError, LookupError, TypeError, AttributeError):
        return False

    def differing(cell: dict[str, Any]) -> set[str]:
        keys = {key for key in cell.keys() | its.keys() if cell.get(key) != its.get(key)}
        return {key for key in keys if key not in FILLED_IN or None not in (cell.get(key), its.get(key))}

    return any(not differing(cell) for cell in cells)
