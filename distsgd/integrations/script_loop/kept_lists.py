"""Carries a script's list of kept checkpoints over a replay, so that it goes on deleting the right ones."""

import os
import re
from collections.abc import Iterator, Mapping
from typing import Any

from distsgd.core.variables import values_of

NAMES = re.compile("ckpt|checkpoint|best")
MOST_ENTRIES = 200


class KeptLists:
    """The lists with such names that begin empty, as long as they hold only texts, numbers and tuples of those."""

    def __init__(self, lengths: Mapping[str, int]) -> None:
        self._paths = [path for path, length in lengths.items() if not length and NAMES.search(path.lower())]
        self._noted: dict[str, dict[str, list[Any]]] = {}  # by path: its entries, and those of them that are files

    def note(self) -> None:
        for path, entries in values_of([*self._paths, *self._noted]).items():
            if not _is_plain(entries):
                self._noted.pop(path, None)
            elif path not in self._noted or self._noted[path]["entries"] != entries:
                files = [each for each in _parts(entries) if type(each) is str and os.path.lexists(each)]
                self._noted[path] = {"entries": [*entries], "files": files}

    def restore(self) -> list[str]:
        """Return the paths of the restored lists. One that names a file which this machine lacks stays false."""
        restored = []
        for path, entries in values_of([*self._noted]).items():
            noted = self._noted[path]
            if type(entries) is list and all(map(os.path.lexists, noted["files"])):
                entries[:] = noted["entries"]
                restored.append(path)
        return restored

    def distrust(self, paths: list[str]) -> None:
        """These lists are false, so no other machine may get them."""
        self._paths = [each for each in self._paths if each not in paths]
        self._noted = {path: each for path, each in self._noted.items() if path not in paths}

    def state_dict(self) -> dict[str, Any]:
        return dict(self._noted)

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        self._noted = dict(state)


def _is_plain(entries: Any) -> bool:
    is_short = type(entries) is list and len(entries) <= MOST_ENTRIES
    return is_short and all(type(each) in (str, int, float) for each in _parts(entries))


def _parts(entries: list[Any]) -> Iterator[Any]:
    for entry in entries:
        yield from entry if type(entry) is tuple else [entry]
