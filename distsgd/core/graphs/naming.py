"""Tell a graph's path from a topology's name, and name its graph. This needs no numpy."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from distsgd.core.conf.options import conf_dir, options_of
from distsgd.core.conf.yaml_files import find_yaml

FROM_FILE = "distsgd.core.graphs.graph_files.from_file"
OF_READING = ("path", "name", "form", "directed")
"""The settings of topology=file that are not part of a run's identity. The graph's fingerprint covers their effect."""


def is_path(value: str, own_folders: Sequence[Path] = ()) -> bool:
    """Return whether `topology=value` means a file. An option of that name comes first, and so does module:function."""
    if value.startswith((".", "/", "~")):
        return True
    if any(find_yaml(folder / "topology", value).is_file() for folder in (conf_dir(), *own_folders)):
        return False
    return "/" in value or ("." in value and ":" not in value) or Path(value).is_file()


def is_file(node: object) -> bool:
    """Return whether these are the settings of a graph from a file."""
    return isinstance(node, Mapping) and node.get("_target_") == FROM_FILE


def file_name(node: Mapping[str, Any]) -> str:
    """Return the name that the settings of topology=file give their graph."""
    return str(node.get("name") or short_name(str(node.get("path") or "file")))


def short_name(path: str) -> str:
    """Return a file's path from the current folder, or only its name if an absolute path leads elsewhere."""
    file = Path(os.path.normpath(Path(path).expanduser()))
    if not file.is_absolute():
        name = str(file)
    else:
        name = str(file.relative_to(Path.cwd())) if file.is_relative_to(Path.cwd()) else file.name
    return f"./{name}" if name in options_of("topology") else name
