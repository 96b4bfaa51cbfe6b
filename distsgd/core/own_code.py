"""Checksums of the user's own code, so that other code never continues a training."""

import contextlib
import os
import sys
import zlib
from collections.abc import Mapping
from pathlib import Path

CODE = "code of "  # begins a file's key
PYTHON = str(Path(os.__file__).parent)  # its standard library may lie below the working folder
SETTINGS = ".py", ".yaml", ".yml", ".toml", ".gin"  # the endings of arguments that count as code


def checksum_of(file: Path) -> str | None:
    """Empty lines and the ends of lines do not count."""
    with contextlib.suppress(OSError):
        lines = file.read_bytes().removeprefix(b"\xef\xbb\xbf").splitlines()
        text = b"\n".join(line.rstrip() for line in lines if line.strip() and not line.startswith(b"#!"))
        return f"{zlib.crc32(text):08x}"
    return None


def own_code(script: str) -> dict[str, str]:
    """Return those of the modules in the script's and in the working folder, and of the files that arguments name."""
    roots = str(Path.cwd()) + os.sep, str(Path(script).absolute().parent) + os.sep
    modules = [each for name, each in [*sys.modules.items()] if name.partition(".")[0] != "distsgd"]
    files = {object.__getattribute__(each, "__dict__").get("__file__") for each in modules if type(each) is type(sys)}
    files = {each for each in files if str(each).startswith(roots) and not each.startswith(PYTHON)}
    files |= {word.rpartition("=")[2] for word in (script, *sys.argv[1:])}
    own = sorted(each for each in files if each.endswith(SETTINGS) and "-packages" not in each)
    return {CODE + os.path.relpath(each): found for each in own if (found := checksum_of(Path(each)))}


def edited_files(checksums: Mapping[str, str]) -> list[str]:
    files = {key.removeprefix(CODE): each for key, each in checksums.items() if key.startswith(CODE)}
    return [name for name, each in files.items() if checksum_of(Path(name)) != each]
