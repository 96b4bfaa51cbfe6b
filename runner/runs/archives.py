"""Archives of finished runs. Reports read runs/sgp/virtual.tar.xz as if it were the folder runs/sgp/virtual."""

import errno
import io
import lzma
import os
import tarfile
from collections.abc import Iterable
from pathlib import Path, PosixPath

import distsgd
from distsgd.runner.errors import ConfigError
from distsgd.runner.runs.files import replacing

ENDING = ".tar.xz"
FILES = ("config.yaml", "state.json", "summary.json", "evaluations.jsonl")  # all that reports read
COME_ALONG = Path(distsgd.__file__).parent / "showcase"  # the runs that test the papers' claims
_OPENED: dict[Path, dict[str, bytes]] = {}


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


def opened(archive: Path) -> dict[KeptPath, list[str]]:
    """Load an archive, and return the folders of its runs with the names of their files."""
    place = archive.with_name(archive.name.removesuffix(ENDING))
    try:
        with tarfile.open(fileobj=io.BytesIO(lzma.decompress(archive.read_bytes()))) as files:
            members = filter(tarfile.TarInfo.isfile, files)
            _OPENED[place] = {member.name: file.read() for member in members if (file := files.extractfile(member))}
    except (OSError, EOFError, lzma.LZMAError, tarfile.TarError) as error:
        raise ConfigError(archive, ..., f"cannot be read as an archive of runs ({error})", "copy it again") from error
    found: dict[KeptPath, list[str]] = {}
    for name in _OPENED[place]:
        folder, _, file_name = name.rpartition("/")
        found.setdefault(KeptPath(place, folder), []).append(file_name)
    return found


def write(archive: Path, place: Path, folders: Iterable[Path]) -> None:
    """Archive the runs in these folders, which all lie below `place`. The same runs give the same bytes."""
    paths = [folder / name for name in FILES for folder in sorted(folders)]  # similar files in a row compress best
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as files:
        for path in paths:
            if path.exists() or isinstance(path, KeptPath):
                content = path.read_bytes()
                member = tarfile.TarInfo(path.relative_to(place).as_posix())
                member.size = len(content)
                files.addfile(member, io.BytesIO(content))
    archive.parent.mkdir(parents=True, exist_ok=True)
    with replacing(archive) as temporary:
        temporary.write_bytes(lzma.compress(packed.getvalue()))
