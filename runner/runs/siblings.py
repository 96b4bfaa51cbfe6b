"""Finds the stored runs that resemble a new one, without comparing each run of a sweep with all others."""

import contextlib
from collections.abc import Callable, Hashable
from pathlib import Path
from typing import Any

from distsgd.runner.runs import configured
from distsgd.runner.runs.folder import RunFolder, group_folders
from distsgd.runner.settings.schema import Config

Stored = tuple[Path, Config]


class Siblings:
    """The runs that a group's folder held when it was first searched. Their configurations must not be changed."""

    def __init__(self) -> None:
        self._stored: dict[Path, list[Stored]] = {}
        self._indexes: dict[Hashable, dict[Hashable, list[Stored]]] = {}

    def like(self, config: Config, key: Callable[..., Hashable], *more: Hashable) -> list[Stored]:
        """Return the runs beside `config` that agree with it in `key(config, *more)`."""
        wanted = key(config, *more)
        return [run for group in group_folders(config) for run in self._index(group, key, *more).get(wanted, ())]

    def _index(self, group: Path, key: Callable[..., Hashable], *more: Any) -> dict[Hashable, list[Stored]]:
        if (group, key, more) not in self._indexes:
            index: dict[Hashable, list[Stored]] = {}
            for path, config in self._runs(group):
                with contextlib.suppress(*configured.UNREADABLE):
                    index.setdefault(key(config, *more), []).append((path, config))
            self._indexes[group, key, more] = index
        return self._indexes[group, key, more]

    def _runs(self, group: Path) -> list[Stored]:
        if group not in self._stored:
            runs = []
            for path in group.glob("[!.]*"):
                with contextlib.suppress(ValueError):
                    runs.append((path, configured.read_only(RunFolder(path).config_file)))
            self._stored[group] = runs
        return self._stored[group]
