"""Hydra plugins that read option files with `read_yaml` and search the user's folders before the built-in one."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

from hydra._internal.sources_registry import SourcesRegistry  # no public call can replace the reader of file://
from hydra.core.config_search_path import ConfigSearchPath
from hydra.core.config_store import ConfigStore
from hydra.core.object_type import ObjectType
from hydra.core.plugins import Plugins
from hydra.plugins.config_source import ConfigResult, ConfigSource
from hydra.plugins.search_path_plugin import SearchPathPlugin
from omegaconf import OmegaConf

from distsgd.core.conf import names
from distsgd.core.conf.yaml_files import find_yaml, read_yaml
from distsgd.errors import ConfigError, as_typed
from distsgd.runner.config import conf_dir, has
from distsgd.runner.configuration.typed import built_in_options
from distsgd.runner.data.files import notes
from distsgd.runner.schema import Node, Schema

USER = "user"  # the provider of a user's folder in Hydra's search path
ConfigStore.instance().store(name="schema", node=Schema)


def look_into(folders: Sequence[Path]) -> None:
    """Make Hydra search these folders, in this order, before the built-in options."""
    OwnFolders.folders = folders
    Plugins.instance().register(OwnFolders)
    SourcesRegistry.instance().types["file"] = OptionFiles
    for path in folders:
        if (path / "config.yaml").exists():
            notes[f"{path}/config.yaml is not read; put your settings in a preset, {path}/experiment/mine.yaml"] = None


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
            if has(content, "hydra.sweeper") or has(content, "hydra.mode"):
                raise ConfigError(
                    path, ..., "`hydra:` cannot define a sweep", f"type -m experiment={option} seed=0,1,2"
                )
            _check_lists(content if group == "experiment" else {group: content}, path)
            if group != "experiment" and (built_in := conf_dir() / f"{config_path}.yaml").is_file():
                content = _extend(read_yaml(built_in)[0] or {}, content, option)
        return ConfigResult(self.provider, self.full_path(), OmegaConf.create(content), {"package": package})


def _check_lists(groups: Node, path: Path) -> None:
    """Refuse a mapping where the built-in options have a list: the user forgot the dash."""
    for group, settings in groups.items():
        for key, value in settings.items() if isinstance(settings, dict) else ():
            if isinstance(value, dict) and any(isinstance(each.get(key), list) for *_, each in built_in_options(group)):
                problem = f"must be a list, e.g. [{as_typed(value)}]"
                raise ConfigError(f"{group}.{key}", value, problem, f"begin each entry with a dash in {path}")


def _extend(built_in: Node, own: Node, name: str) -> Node:
    """Merge a user's file into the built-in option of the same name, unless its `defaults` name only other options."""
    bases = own.get("defaults", [name])
    if not isinstance(bases, list) or name not in bases:
        return own
    defaults = [each for base in bases for each in (built_in.get("defaults", []) if base == name else [base])]
    return {**_merge(built_in, own), "defaults": defaults}


def _merge(built_in: Any, own: Any) -> Any:
    if not (isinstance(built_in, dict) and isinstance(own, dict)):
        return own
    if "_target_" in own and names.short(str(own["_target_"])) != names.short(str(built_in.get("_target_"))):
        return own  # another class has other settings
    return built_in | {key: _merge(built_in.get(key), value) for key, value in own.items()}
