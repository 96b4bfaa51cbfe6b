"""Checksums of the user's own code, so that other code never continues a training."""

import contextlib
import os
import sys
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from distsgd.core.joined import Joined, joined

CODE = "code of "  # begins a file's key. Its path follows, from the launcher's working folder
PYTHON = str(Path(os.__file__).parent)  # its standard library may lie below the working folder
SETTINGS = ".py", ".yaml", ".yml", ".toml", ".gin"  # the endings of arguments that count as code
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
        self._unwritten = {_whole(word.rpartition("=")[2]) for word in sys.argv[1:] if word.endswith(".json")}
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
        if not str(name).endswith(".json") or (path := _whole(str(name))) not in self._unwritten:
            return
        if not writes:
            self._read.add(path)
        elif self._has_begun or path not in self._read:
            self._unwritten.discard(path)
            with contextlib.suppress(OSError), self._outputs.open("ab") as file:  # a crash may come before a checkpoint
                file.write(bytes(path) + b"\n")


JSON_ARGUMENTS = JsonArguments()


def checksum_of(file: Path) -> str | None:
    """Empty lines and the ends of lines do not count."""
    with contextlib.suppress(OSError):
        lines = file.read_bytes().removeprefix(b"\xef\xbb\xbf").splitlines()
        text = b"\n".join(line.rstrip() for line in lines if line.strip() and not line.startswith(b"#!"))
        return f"{zlib.crc32(text):08x}"
    return None


def own_code(script: str, launcher: Joined) -> dict[str, str]:
    """Return those of the modules in the script's and in the working folder, and of the files that arguments name."""
    typed_in = Path(launcher.working_folder).absolute()  # the script may have changed into another folder
    roots = str(Path.cwd()) + os.sep, str(Path(script).absolute().parent) + os.sep
    modules = [each for name, each in [*sys.modules.items()] if name.partition(".")[0] != "distsgd"]
    files = {object.__getattribute__(each, "__dict__").get("__file__") for each in modules if type(each) is type(sys)}
    files = {each for each in files if str(each).startswith(roots) and not each.startswith(PYTHON)}
    files |= {word.rpartition("=")[2] for word in (script, *sys.argv[1:])}
    named = {each for each in files if each.endswith(SETTINGS) and "-packages" not in each}
    own = {Path(each) if Path(each).exists() else typed_in / each for each in named}
    own |= JSON_ARGUMENTS.settings() - _outputs(Path(launcher.folder))
    return {CODE + os.path.relpath(each, typed_in): found for each in sorted(own) if (found := checksum_of(each))}


def edited_files(checksums: Mapping[str, str], folder: Path) -> list[str]:
    """The launcher calls this with its `folder`."""
    files = {key.removeprefix(CODE): each for key, each in checksums.items() if key.startswith(CODE)}
    outputs = _outputs(folder)
    return [name for name, each in files.items() if _whole(name) not in outputs and checksum_of(Path(name)) != each]


def _outputs(folder: Path) -> set[Path]:
    with contextlib.suppress(OSError):
        return {Path(os.fsdecode(line)) for line in (folder / OUTPUTS).read_bytes().splitlines()}
    return set()


def _whole(name: str) -> Path:
    return Path(os.path.abspath(os.path.expanduser(name)))  # noqa: PTH100, PTH111 - these ask no disk
