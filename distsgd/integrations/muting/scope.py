"""Tells a script's results from the files that any program may write: caches, temporary files and distsgd's own."""

import os
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

from distsgd.core.script_process import paths_outside

SYSTEM = "/dev", "/proc", "/sys", "/run", "/tmp", "/var/tmp"
CACHES = "HF_HOME", "TORCH_HOME", "XDG_CACHE_HOME", "TRITON_CACHE_DIR", "TORCH_EXTENSIONS_DIR"


class Scope:
    """The paths that may hold results. The innermost folder with a rule decides."""

    def __init__(self, ours: Iterable[Path]) -> None:
        self.working_folder = Path.cwd()
        free = [*SYSTEM, tempfile.gettempdir(), sys.prefix, *filter(None, map(os.environ.get, CACHES))]
        self._rules = {Path("/"): True} | {Path(each).resolve(): False for each in free}
        self._rules |= {Path(each): True for each in paths_outside(sys.argv[1:]) if Path(each) not in self._rules}
        self._ours = {each.resolve() for each in ours}
        self._rules |= {self.working_folder: True} | dict.fromkeys(self._ours, False)

    def __contains__(self, path: Path) -> bool:
        path = path.resolve()
        folder = next(each for each in (path, *path.parents) if each in self._rules)
        names = path.relative_to(folder).parts
        is_setting = path.is_relative_to(home := Path.home()) and str(path.relative_to(home)).startswith(".")
        folders = names[:-1] if path.suffix else names
        is_free = path.suffix == ".lock" or any("cache" in name.lower() or name == "wandb" for name in folders)
        is_result = self._rules[folder] and not is_free and not (is_setting and folder == Path("/"))
        return is_result or ("tfevents" in path.name and folder not in self._ours)  # a script may upload them later
