"""Hydra plugins that read option files with `read_yaml` and search the user's folders before the built-in one."""

from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar

from hydra._internal.sources_registry import SourcesRegistry  # no public call can replace the reader of file://
from hydra.core.config_search_path import ConfigSearchPath
from hydra.core.config_store import ConfigStore
from hydra.core.object_type import ObjectType
from hydra.core.plugins import Plugins
from hydra.plugins.config_source import ConfigResult, ConfigSource
from hydra.plugins.search_path_plugin import SearchPathPlugin
from omegaconf import OmegaConf

from distsgd.core.conf.options import extended
from distsgd.core.conf.yaml_files import find_yaml, read_yaml
from distsgd.errors import ConfigError, as_typed
from distsgd.runner.data.files import note
from distsgd.runner.request import hydra_keys
from distsgd.runner.request.typed import built_in_options
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.settings.schema import Node, Schema

USER = "user"  # the provider of a user's folder in Hydra's search path
ConfigStore.instance().store(name="schema", node=Schema)


def look_into(folders: Sequence[Path]) -> None:
    """Make Hydra search these folders, in this order, before the built-in options."""
    OwnFolders.folders = folders
    Plugins.instance().register(OwnFolders)
    SourcesRegistry.instance().types["file"] = OptionFiles
    for path in folders:
        if (path / "config.yaml").exists():
            note(f"{path}/config.yaml is not read; put your settings in a preset, {path}/experiment/mine.yaml")


class OwnFolders(SearchPathPlugin):
    folders: ClassVar[Sequence[Path]] = ()

    def manipulate_search_path(self, search_path: ConfigSearchPath) -> None:
        for folder in self.folders:
            search_path.prepend(USER, f"file://{folder.absolute()}", "main")


class OptionFiles(ConfigSource):
    """A folder of options."""

    def __init__(self, provider: str, path: str) -> None:
        super().__init__(provider, f"file://{path.removeprefix('file://')}")

    @staticmethod
    def scheme() -> str:
        return "file"

    def available(self) -> bool:
        return self.is_group("")

    def is_group(self, config_path: str) -> bool:
        return Path(self.path, config_path).is_dir()

    def is_config(self, config_path: str) -> bool:
        return (self.provider, config_path) != (USER, "config") and find_yaml(Path(self.path), config_path).is_file()

    def list(self, config_path: str, results_filter: ObjectType | None) -> list[str]:
        found: list[str] = []
        for path in Path(self.path, config_path).glob("[!.]*"):
            self._list_add_result(found, str(Path(config_path, path.name)), path.name, results_filter)
        return sorted({*found})

    def load_config(self, config_path: str) -> ConfigResult:
        content, package = read_yaml(path := find_yaml(Path(self.path), config_path))
        content = {} if content is None else content
        if self.provider == USER and isinstance(content, dict):
            group, _, option = config_path.partition("/")
            if path.resolve().parent != conf_dir():
                content = hydra_keys.translated(content, package or group, path)
            _check_lists(content if group == "experiment" else {group: content}, path)
            if group != "experiment" and (built_in := conf_dir() / f"{config_path}.yaml").is_file():
                content = extended(read_yaml(built_in)[0] or {}, content, group, option)
        return ConfigResult(self.provider, self.full_path(), OmegaConf.create(content), {"package": package})


def _check_lists(groups: Node, path: Path) -> None:
    """Refuse a mapping where the built-in options have a list: the user forgot the dash."""
    for group, settings in groups.items():
        for key, value in settings.items() if isinstance(settings, dict) else ():
            if isinstance(value, dict) and any(isinstance(each.get(key), list) for *_, each in built_in_options(group)):
                problem = f"must be a list, e.g. [{as_typed(value)}]"
                raise ConfigError(f"{group}.{key}", value, problem, f"begin each entry with a dash in {path}")
