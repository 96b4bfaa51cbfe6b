"""Checksums of a script's code and settings, so that other ones never continue a training."""

import contextlib
import os
import sys
import zlib
from collections.abc import Mapping
from pathlib import Path
from types import FrameType

from distsgd.core.joined import Joined, joined
from distsgd.core.opened_files import NEVER, OpenedFiles

CODE = "code of "  # begins a file's key. Its path follows, from the launcher's working folder
OUTPUTS = "outputs"  # in the launcher's folder
MOST_FILES, MOST_BYTES = 200, 1 << 20  # further files hold data, and so do larger and binary ones


class SettingsFiles(OpenedFiles):
    """The texts that a script reads. One that it writes while it trains, or changes at each start, is an output."""

    def __init__(self) -> None:
        super().__init__()
        self.checksums, self.has_begun = dict[Path, str | None](), False

    def note(self, path: Path, writes: bool, frame: FrameType | None) -> None:
        if writes and self.has_begun:
            self._note_output(path)
        if writes or (path not in self.read and len(self.read) < MOST_FILES):
            super().note(path, writes, frame)
            with contextlib.suppress(OSError):
                is_small = not writes and path in self.read and path.stat().st_size < MOST_BYTES
                self.checksums |= {path: checksum_of(path)} if is_small and b"\0" not in path.read_bytes() else {}

    def at_training(self, folder: Path) -> dict[Path, str | None]:
        for path in self.written & self.checksums.keys():
            as_read, self.checksums[path] = self.checksums[path], checksum_of(path)
            if as_read != self.checksums[path] and any(folder.glob("training-*.json")):
                self._note_output(path)
        self.has_begun, outputs = True, _outputs_in(folder)
        return {path: each for path, each in self.checksums.items() if path not in outputs}

    def _note_output(self, path: Path) -> None:
        if self.checksums.pop(path, None) and (launcher := joined()):  # a crash may come before the next checkpoint
            with contextlib.suppress(OSError), Path(launcher.folder, OUTPUTS).open("ab") as file:
                file.write(bytes(path) + b"\n")


SETTINGS_FILES = SettingsFiles()


def checksum_of(file: Path) -> str | None:
    """Empty lines and the ends of lines do not count."""
    with contextlib.suppress(OSError):
        lines = file.read_bytes().removeprefix(b"\xef\xbb\xbf").splitlines()
        text = b"\n".join(line.rstrip() for line in lines if line.strip() and not line.startswith(b"#!"))
        return f"{zlib.crc32(text):08x}"
    return None


def own_code(script: str, launcher: Joined) -> dict[str, str]:
    """Return those of the modules in the script's and in the working folder, and of the script's settings."""
    typed_in = Path(launcher.working_folder).absolute()  # the script may have changed into another folder
    roots = str(Path.cwd()) + os.sep, str(Path(script).absolute().parent) + os.sep
    modules = [each for name, each in [*sys.modules.items()] if name.partition(".")[0] != "distsgd"]
    files = {object.__getattribute__(each, "__dict__").get("__file__") for each in modules if type(each) is type(sys)}
    files = {script, *(each for each in files if str(each).startswith(roots))}
    own = [typed_in / each for each in files if each.endswith(".py") and not NEVER.search(each)]
    found = {each: checksum_of(each) for each in own} | SETTINGS_FILES.at_training(Path(launcher.folder))
    return {CODE + os.path.relpath(each, typed_in): checksum for each in sorted(found) if (checksum := found[each])}


def edited_files(checksums: Mapping[str, str], folder: Path) -> list[str]:
    """The launcher calls this with its `folder`. A missing file may have been a cache or an old checkpoint."""
    files = {key.removeprefix(CODE): each for key, each in checksums.items() if key.startswith(CODE)}
    outputs = {*map(os.path.relpath, _outputs_in(folder))}
    return [name for name, each in files.items() if name not in outputs and checksum_of(Path(name)) not in (each, None)]


def _outputs_in(folder: Path) -> set[Path]:
    with contextlib.suppress(OSError):
        return {Path(os.fsdecode(line)) for line in (folder / OUTPUTS).read_bytes().splitlines()}
    return set()
