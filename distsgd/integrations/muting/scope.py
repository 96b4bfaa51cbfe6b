"""Tells a script's results from the files that any program may write: caches, temporary files and distsgd's own."""

import os
import re
import stat
import sys
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from distsgd.core.script_process import paths_outside

SYSTEM = "/dev", "/proc", "/sys", "/run"
TEMPORARY = "/tmp", "/var/tmp"  # and $TMPDIR. Scripts also put their results there
OWNER_ONLY = stat.S_IFDIR | 0o700  # the mode of `tempfile.mkdtemp` and of `mktemp -d`
NO_RESULTS = re.compile(r"\..*cache|__pycache__|wandb|torchinductor_.*")  # folders' names
LIKE_CACHES = re.compile(r"(?i).*cache[s_]*(dir)?|cached.*")  # data_cache is one, but runs/kv_cache has results
CACHES = "HF_HOME", "TORCH_HOME", "XDG_CACHE_HOME"
COMPILED = "TRITON_CACHE_DIR", "TORCH_EXTENSIONS_DIR", "TORCHINDUCTOR_CACHE_DIR"


class Scope:
    """The paths that may hold results. The innermost folder with a rule decides.

    What lies directly in a temporary folder is temporary if it was made for its owner only, as by `tempfile`.
    """

    def __init__(self, ours: Iterable[Path]) -> None:
        self.working_folder = Path.cwd()
        self._temporary = {Path(each).resolve() for each in (*TEMPORARY, tempfile.gettempdir())}
        caches = filter(None, map(os.environ.get, CACHES + COMPILED))
        free = [*SYSTEM, *(f"{each}/ray" for each in self._temporary), sys.prefix, *caches]
        self._rules = dict.fromkeys([Path("/"), *self._temporary], True) | {Path(x).resolve(): False for x in free}
        self._rules |= {Path(each): True for each in paths_outside(sys.argv[1:]) if Path(each) not in self._rules}
        self._ours = {each.resolve() for each in ours}
        self._rules |= {self.working_folder: True} | dict.fromkeys(self._ours, False)
        os.umask(umask := os.umask(0o077))
        self._modes_tell = 0o777 & ~umask != 0o700  # otherwise every folder has that mode

    def note_temporary(self, path: Path) -> None:
        """Note that `tempfile` makes this file or folder."""
        if (path := path.resolve()).parent in self._temporary:
            self._rules.setdefault(path, False)

    def __contains__(self, path: Path) -> bool:
        path = path.resolve()
        folder, names = self._split(path)
        is_setting = path.is_relative_to(home := Path.home()) and str(path.relative_to(home)).startswith(".")
        is_free = path.suffix == ".lock" or self._has_folder(path, NO_RESULTS)
        is_users = self._rules[folder] and not (folder in self._temporary and self._is_temporary(folder, names))
        is_result = is_users and not is_free and not (is_setting and folder == Path("/"))
        return is_result or ("tfevents" in path.name and folder not in self._ours)  # a script may upload them later

    def may_be_cache(self, path: Path) -> bool:
        return self._has_folder(path.resolve(), LIKE_CACHES)

    def _split(self, path: Path) -> tuple[Path, tuple[str, ...]]:
        """Return the innermost folder with a rule, and the names below it."""
        folder = next(each for each in (path, *path.parents) if each in self._rules)
        return folder, path.relative_to(folder).parts

    def _has_folder(self, path: Path, name: re.Pattern[str]) -> bool:
        _, names = self._split(path)
        return any(map(name.fullmatch, names[:-1] if path.suffix else names))

    def _is_temporary(self, root: Path, names: tuple[str, ...]) -> bool:
        """Another process may have made it."""
        with suppress(OSError):
            return not names or (self._modes_tell and (root / names[0]).stat().st_mode & ~stat.S_ISGID == OWNER_ONLY)
        return False
