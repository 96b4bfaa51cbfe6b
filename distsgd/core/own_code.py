"""Checksums of the user's own code, so that other code never continues a training."""

import contextlib
import os
import sys
import zlib
from collections.abc import Mapping
from pathlib import Path

from distsgd.core.joined import Joined
from distsgd.core.json_arguments import JSON_ARGUMENTS, outputs_in, whole_path

CODE = "code of "  # begins a file's key. Its path follows, from the launcher's working folder
PYTHON = str(Path(os.__file__).parent)  # its standard library may lie below the working folder
SETTINGS = ".py", ".yaml", ".yml", ".toml", ".gin"  # the endings of arguments that count as code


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
    own |= JSON_ARGUMENTS.settings() - outputs_in(Path(launcher.folder))
    return {CODE + os.path.relpath(each, typed_in): found for each in sorted(own) if (found := checksum_of(each))}


def edited_files(checksums: Mapping[str, str], folder: Path) -> list[str]:
    """The launcher calls this with its `folder`."""
    files = {key.removeprefix(CODE): each for key, each in checksums.items() if key.startswith(CODE)}
    outputs = outputs_in(folder)
    return [name for name, each in files.items() if whole_path(name) not in outputs and checksum_of(Path(name)) != each]
