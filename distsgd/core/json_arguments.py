"""Finds out which of the JSON files that a script's arguments name are its settings, and which its outputs."""

import contextlib
import os
import sys
from pathlib import Path
from typing import Any

from distsgd.core.joined import joined

LARGEST_SETTINGS = 1 << 20  # bytes. A larger JSON file holds data
OUTPUTS = "outputs"  # in the launcher's folder


class JsonArguments:
    """Tells the script's settings from its outputs. It reads settings first, and writes none once it trains."""

    def __init__(self) -> None:
        self._unwritten: set[Path] = set()
        self._read: set[Path] = set()
        self._has_begun = False
        self._outputs = Path()

    def watch(self) -> None:
        """Call this before the script begins. Only the first machine decides whether a run continues."""
        self._unwritten = {whole_path(word.rpartition("=")[2]) for word in sys.argv[1:] if word.endswith(".json")}
        if self._unwritten and (launcher := joined()) and launcher.rank == 0:
            self._outputs = Path(launcher.folder, OUTPUTS)
            sys.addaudithook(self._note)

    def settings(self) -> set[Path]:
        """Call this when a training begins."""
        self._has_begun = True
        return {each for each in self._read if each.is_file() and each.stat().st_size < LARGEST_SETTINGS}

    def _note(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event not in ("open", "os.rename"):
            return
        name, writes = (arguments[0], arguments[2] & os.O_ACCMODE) if event == "open" else (arguments[1], True)
        if not str(name).endswith(".json") or (path := whole_path(str(name))) not in self._unwritten:
            return
        if not writes:
            self._read.add(path)
        elif self._has_begun or path not in self._read:
            self._unwritten.discard(path)
            with contextlib.suppress(OSError), self._outputs.open("ab") as file:  # a crash may come before a checkpoint
                file.write(bytes(path) + b"\n")


JSON_ARGUMENTS = JsonArguments()


def outputs_in(folder: Path) -> set[Path]:
    with contextlib.suppress(OSError):
        return {Path(os.fsdecode(line)) for line in (folder / OUTPUTS).read_bytes().splitlines()}
    return set()


def whole_path(name: str) -> Path:
    return Path(os.path.abspath(os.path.expanduser(name)))  # noqa: PTH100, PTH111 - these ask no disk
