"""Copies the code for a queued job, so that later edits do not affect it."""

import shutil
import sys
from importlib.machinery import ModuleSpec
from pathlib import Path

import distsgd
from distsgd.runner.runs import archives

PROGRAM = Path(distsgd.__file__).parent
HOME = PROGRAM.parent
IGNORED = shutil.ignore_patterns("__pycache__", archives.COME_ALONG.name)


def take(folder: Path) -> Path:
    """Copy distsgd, and the user's modules that were imported from the working folder, to `folder`/code."""
    code = folder / "code"
    shutil.copytree(PROGRAM, code / PROGRAM.name, ignore=IGNORED)  # follows symbolic links
    for name, path in _own_modules().items():
        if path.is_dir():  # copy a whole package, because it may import more submodules later
            shutil.copytree(path, code / name, ignore=IGNORED, dirs_exist_ok=True)
        else:
            shutil.copyfile(path, code / path.name)
    return code


def _own_modules() -> dict[str, Path]:
    here, found = Path.cwd(), {}
    installed = [Path(sys.prefix), Path(sys.base_prefix), PROGRAM, *PROGRAM.iterdir()]
    for name in {name.partition(".")[0] for name in sys.modules} - {"__main__"}:
        spec = getattr(sys.modules.get(name), "__spec__", None)
        if isinstance(spec, ModuleSpec) and (spec.submodule_search_locations or spec.has_location):
            path = Path(next(iter(spec.submodule_search_locations or [str(spec.origin)]))).resolve()
            if path.is_relative_to(here) and not any(path.is_relative_to(other.resolve()) for other in installed):
                found[name] = path
    return found
