"""Archives of finished runs. Reports read runs/sgp/virtual.tar.xz as if it were the folder runs/sgp/virtual.

An archive holds each run's configuration, typed settings, versions, summary and evaluations, and the user's code. It
leaves out models, logs, and the host, folder, command line and variables in environment.json. An existing archive keeps
its runs. If one of them was made again, the earlier attempt moves to .earlier/ in the archive.
"""

import contextlib
import errno
import io
import json
import lzma
import os
import re
import tarfile
from collections.abc import Iterable
from itertools import count
from pathlib import Path, PosixPath, PurePath, PurePosixPath

import distsgd
from distsgd.core.conf import secrets
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.machine import locks
from distsgd.runner.runs import configured, kept_files
from distsgd.runner.runs.files import read_json, write_output
from distsgd.runner.runs.run import damage
from distsgd.runner.settings.identity import PROVENANCE, flat

ENDING = ".tar.xz"
FILES = ("config.yaml", "state.json", "summary.json", "evaluations.jsonl", "overrides.txt", "environment.json")
PRIVATE = ("host", "working_folder", "command", "variables")  # of environment.json; they describe the user's machine
COME_ALONG = Path(distsgd.__file__).parent / "showcase"  # the runs that test the papers' claims
Files = dict[str, bytes]  # by relative path
_OPENED: dict[Path, Files] = {}


class KeptPath(PosixPath):
    """The path that a file would have if its archive were unpacked."""

    def read_bytes(self) -> bytes:
        for folder in self.parents:
            if folder in _OPENED and (name := self.relative_to(folder).as_posix()) in _OPENED[folder]:
                return _OPENED[folder][name]
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(self))


def kept_beside(results_dir: Path) -> Path:
    """Return the showcase folder of these results, or else the one that comes with distsgd."""
    return results_dir / "showcase" if (results_dir / "showcase").is_dir() else COME_ALONG


def archive_of(folder: Path) -> Path:
    return folder.with_name(f"{folder.name}{ENDING}")


def is_code(folder: PurePath) -> bool:
    """Return whether this is code/<fingerprint>, which holds one version of the user's files and no run."""
    return folder.parent.name == kept_files.FOLDER and re.fullmatch("[0-9a-f]{6}", folder.name) is not None


def opened(archive: Path) -> dict[KeptPath, list[str]]:
    """Load an archive, and return the folders of its runs with the names of their files."""
    place = archive.with_name(archive.name.removesuffix(ENDING))
    _OPENED[place] = _unpacked(archive)
    found: dict[KeptPath, list[str]] = {}
    for path in map(PurePosixPath, _OPENED[place]):
        if ".earlier" not in path.parts and not is_code(PurePosixPath(*path.parts[:2])):
            found.setdefault(KeptPath(place, path.parent), []).append(path.name)
    return found


def write(archive: Path, place: Path, folders: Iterable[Path], results_dir: Path | None = None) -> int:
    """Add the runs in these folders, which all lie below `place`, and their code from `results_dir`.

    The archive keeps all that it had. Return the number of its runs. The same runs give the same bytes.
    """
    with locks.lock(archive) as acquired:
        require(acquired, archive, ..., "is being written by another command", "try again when that has ended")
        files = _unpacked(archive) if archive.exists() else {}
        by_code: dict[PurePosixPath, Path] = {}  # one run for each version of the user's files
        for folder in sorted(folders):
            _add_run(files, PurePosixPath(folder.relative_to(place)), folder)
            summary = read_json(folder / "summary.json") or {}
            by_code |= {PurePosixPath(kept_files.FOLDER, str(summary.get(key))): folder for key in PROVENANCE}
        for code in filter(is_code, by_code):
            files = code_files(code, by_code[code], results_dir) | files
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            for name in sorted(files, key=lambda name: (name.rpartition("/")[2], name)):  # similar files compress best
                member = tarfile.TarInfo(name)
                member.size = len(files[name])
                tar.addfile(member, io.BytesIO(files[name]))
        write_output(archive, lzma.compress(packed.getvalue()))
    return sum(name.endswith("/summary.json") and ".earlier/" not in name for name in files)


def _unpacked(archive: Path) -> Files:
    try:
        with tarfile.open(fileobj=io.BytesIO(lzma.decompress(archive.read_bytes()))) as tar:
            members = filter(tarfile.TarInfo.isfile, tar)
            return {os.path.normpath(each.name): file.read() for each in members if (file := tar.extractfile(each))}
    except (OSError, EOFError, lzma.LZMAError, tarfile.TarError) as error:
        problem = f"cannot be read as an archive of runs ({error})"
        raise ConfigError(archive, ..., problem, "copy it again, or move it away") from error


def _add_run(files: Files, inside: PurePosixPath, folder: Path) -> None:
    """Add a run. A damaged one replaces nothing, and another attempt moves the earlier one to .earlier/."""
    old = {name: files[key] for name in FILES if (key := f"{inside}/{name}") in files}
    if old and damage(folder):
        return
    new = _run_files(folder)
    if any(old[name] != new.get(name) for name in ("summary.json", "evaluations.jsonl") if name in old):
        attics = (inside.parent / ".earlier" / f"{inside.name}-{number}" for number in count(1))
        attic = next(each for each in attics if f"{each}/summary.json" not in files)
        files |= {f"{attic}/{name}": files.pop(f"{inside}/{name}") for name in old}
    files |= {f"{inside}/{name}": content for name, content in new.items()}


def _run_files(folder: Path) -> Files:
    _refuse_secret(folder)
    files = {}
    for name in FILES:
        with contextlib.suppress(FileNotFoundError):
            files[name] = (folder / name).read_bytes()
    if files.pop("environment.json", None) and (environment := read_json(folder / "environment.json")):
        shared = {key: value for key, value in environment.items() if key not in PRIVATE}
        files["environment.json"] = f"{json.dumps(shared, indent=2)}\n".encode()
    return files


def _refuse_secret(folder: Path) -> None:
    """Releases up to 9d4f8c29 stored the values of secrets."""
    try:
        settings = flat(configured.read_only(folder / "config.yaml"))
    except ValueError:
        return
    remedy = "make the run again with a reference such as '${oc.env:NAME}', and leave this one out with --where"
    for key, value in settings:
        require(not secrets.is_exposed(key, value), folder, ..., f"its setting {key} holds a secret", remedy)


def code_files(code: PurePosixPath, folder: Path, results_dir: Path | None) -> Files:
    """Return the user's files of a run, from the archive that it is in and from the results folder."""
    sources = (_OPENED.get(each, {}) for each in folder.parents)
    files = {name: content for each in sources for name, content in each.items() if name.startswith(f"{code}/")}
    if results_dir is not None:
        paths = (path for path in (results_dir / code).rglob("*") if path.is_file() and path.suffix != ".pyc")
        files |= {path.relative_to(results_dir).as_posix(): path.read_bytes() for path in paths}
    return files
