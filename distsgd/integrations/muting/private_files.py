"""Keeps what a muted script writes in a private folder, from which it also reads that back.

files/      each file under its whole real path
replayed/   a mark for each file that a replay has written, and whose content may therefore be false
made/       a mark for each real file that this machine has made, as long as nobody else changes it
"""

import errno
import hashlib
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from distsgd.core.files import read_json, replacing, write_json
from distsgd.integrations.muting.scope import Scope

LARGEST_COPY = 256 << 20  # bytes. A larger file that is opened for update holds data, as with numpy's memmap


class Marks:
    """A set of paths that all processes share, and that outlasts them."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def __contains__(self, path: Path) -> bool:
        return self._file(path).exists()

    def set(self, path: Path, is_marked: bool = True) -> None:
        if is_marked:
            self.folder.mkdir(parents=True, exist_ok=True)
            self._file(path).touch()
        else:
            self._file(path).unlink(missing_ok=True)

    def _file(self, path: Path) -> Path:
        return self.folder / hashlib.sha256(bytes(path)).hexdigest()[:32]


class PrivateFiles:
    """The private folder, as a layer over the real ones. All paths are absolute, and its own calls are not diverted."""

    def __init__(self, folder: Path, scope: Scope, is_shared: bool) -> None:
        self.root = folder / "files"
        self.scope = scope
        self.is_shared = is_shared  # the first machine has the same working folder
        self.is_muted = True  # otherwise the script only reads here what it finds nowhere else
        self.is_preparing = False  # the training has not begun
        self.is_added = False
        self.is_replay = False
        self.makes_folders = False  # that the script would have made in an evaluation which this machine has left out
        self.doubts_loads = False  # the script may have chosen its best checkpoint by false numbers
        self._has_false_weights = False
        self.has_written = False  # this process
        self.recent: set[Path] = set()  # the files that were written anew, since this was last cleared
        self.replayed = Marks(folder / "replayed")
        self.made = Marks(folder / "made")
        self._own: set[Path] = set()  # real paths that this process has made
        self._deleted: set[Path] = set()  # real paths that are gone for the script

    def twin(self, path: Path) -> Path:
        return Path(f"{self.root}{path}")

    def real(self, twin: Path) -> Path:
        return "/" / twin.relative_to(self.root)

    def to_read(self, path: Path) -> Path:
        twin = self.twin(path)
        if self._is_deleted(path):
            return twin
        if not os.path.lexists(twin):
            return path
        return twin if (self.is_muted and not twin.is_dir()) or not os.path.lexists(path) else path

    def to_load(self, path: Path) -> Path:
        """Whatever the script writes after it has loaded a false checkpoint may be false too."""
        self._has_false_weights |= self.doubts_loads and not self.is_true(path)
        return self.to_read(path)

    def to_write(self, path: Path, keeps_content: bool = False, appends: bool = False) -> Path:
        """Return where the script may write this file."""
        source = self.to_read(path)
        if self._is_free(path):
            return path
        if not (self.makes_folders or self.to_read(path.parent).is_dir()):
            return source
        if source == path and self._may_be_real(path, is_log=appends or "tfevents" in path.name):
            return self._made_here(path)
        twin = self.twin(path)
        twin.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            twin.mkdir(exist_ok=True)
        elif source == path and path.exists() and (not path.is_file() or keeps_content):
            if not path.is_file() or path.stat().st_size > LARGEST_COPY:
                return path
            shutil.copy2(path, twin)
        self.has_written = True
        is_false = self.is_replay or self._has_false_weights
        if is_false or not keeps_content:
            self.replayed.set(path, is_false)
        if not (keeps_content and source.exists()):
            self.recent.add(path)
        return twin

    def to_keep_open(self, path: Path) -> Path:
        """Return where native code may open a database. A first machine keeps writing to it after its replay."""
        is_file = path.name != ":memory:" and "/file:" not in str(path)
        return self.to_write(path, True, appends=True) if is_file and (self.is_added or self.is_replay) else path

    def for_programs(self) -> Path | None:
        """Return where other programs run, if the training has begun and the working folder is another machine's."""
        if not (self.is_shared and self.makes_folders):
            return None
        for folder in (Path(), *(each for each in Path().iterdir() if each.is_dir())):
            self.twin(folder.absolute()).mkdir(parents=True, exist_ok=True)
        return self.twin(Path.cwd())

    def to_make(self, folder: Path) -> Path:
        """Return where the script may make a folder. In its own working folder, native code finds it too."""
        if self._is_free(folder):
            return folder
        if not self.to_read(folder.parent).is_dir():
            return self.to_read(folder)
        is_own = self._may_add(folder) or (folder.is_relative_to(self.scope.working_folder) and not self.is_shared)
        is_new = self.to_read(folder) == folder and folder.parent.is_dir() and not os.path.lexists(folder)
        if is_own and is_new and not self.is_replay:
            return self._made_here(folder)
        self.twin(folder).parent.mkdir(parents=True, exist_ok=True)
        return self.twin(folder)

    def delete(self, path: Path, delete: Callable[[Path], object]) -> None:
        source = self.to_read(path)
        if not os.path.lexists(source) or (source == path and not (self.is_muted and path in self.scope)):
            delete(source)
            return
        if os.path.lexists(self.twin(path)):
            delete(self.twin(path))
        if path in self._own and (self._may_add(path) or (path.is_dir() and not self.is_shared)):
            with suppress(FileNotFoundError):
                delete(path)
            self._own.discard(path)
        elif self.is_muted and os.path.lexists(path):
            self._deleted.add(path)

    def rename(self, old: Path, new: Path) -> bool:
        """Return False if the real call may do that."""
        twin = self.twin(old)
        source = self.to_read(old)
        if not os.path.lexists(source) or not self.to_read(new.parent).is_dir():
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(old))
        if old == new:
            return True
        is_false = self._is_marked(old, self.replayed.__contains__)
        target = self.to_write(new)
        is_free = not (self.is_muted and old in self.scope) or (self.is_preparing and old in self._own)
        if target == new and is_free and not (source == twin or (self.is_muted and twin.exists())):
            return False
        if os.path.lexists(old) and not self._is_deleted(old) and (source == old or twin.is_dir()):
            _copy(old, target, self._deleted)
        if os.path.lexists(twin):
            move_merging(twin, target)
        if is_false:
            self.replayed.set(new)
        if os.path.lexists(self.to_read(old)):
            self.delete(old, _remove)
        return True

    def entries(self, folder: Path) -> list[os.DirEntry[str]] | None:
        """Return None if the real listing is right."""
        twin = self.twin(folder)
        if not self.is_muted or not (twin.is_dir() or self._deleted):
            return None
        real = [*os.scandir(folder)] if not self._is_deleted(folder) and (folder.is_dir() or not twin.is_dir()) else []
        found = {each.name: each for each in real if folder / each.name not in self._deleted}
        for each in os.scandir(twin) if twin.is_dir() or self._is_deleted(folder) else ():
            if not (each.name in found and each.is_dir()):
                found[each.name] = each
        return [*found.values()]

    def files(self) -> Iterator[Path]:
        """Yield the real path of each private file."""
        for folder, _, names in os.walk(self.root):
            yield from (self.real(Path(folder, name)) for name in names)

    def is_true(self, path: Path) -> bool:
        return not self._is_marked(path, self.replayed.__contains__)

    def is_recent(self, path: Path) -> bool:
        return self._is_marked(path, self.recent.__contains__)

    def place(self, path: Path) -> None:
        """Move a private file to its real path. Another process may be doing the same."""
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            with replacing(path) as draft:
                shutil.move(self.twin(path), draft)
        except OSError:
            if os.path.lexists(self.twin(path)):
                raise
        else:
            self.made.set(_stamped(path))

    def mark_own(self) -> None:
        """Call this when the script can add no more real files."""
        for path in self._own if self.is_preparing else ():
            if path.is_file():
                self.made.set(_stamped(path))

    def is_anothers(self, path: Path, since: float) -> bool:
        """Return whether another machine has written the real file since then."""
        return path.exists() and path.stat().st_mtime >= since and _stamped(path) not in self.made

    def follow_working_folder(self, working_folder: Path) -> None:
        """Take along the private files if the user has moved or copied it. Another process may be doing the same."""
        note = self.root.with_name("working_folder.json")
        if (earlier := Path((read_json(note) or {}).get("path", working_folder))) != working_folder:
            for path in [each for each in self.files() if each.is_relative_to(earlier)]:
                self.replayed.set(moved := working_folder / path.relative_to(earlier), not self.is_true(path))
                with suppress(FileNotFoundError):
                    os.renames(self.twin(path), self.twin(moved))
        with suppress(OSError):
            note.parent.mkdir(exist_ok=True)
            write_json(note, {"path": str(working_folder)})

    def forget_deletions(self) -> None:
        """Call this when the script starts another program. That sees the real files, and may write them anew."""
        self._deleted.clear()

    def unmute(self) -> None:
        """Make the script's folders real, and drop the private files that would hide real ones."""
        for folder, _, _ in os.walk(self.root):
            self.real(Path(folder)).mkdir(exist_ok=True)
        for path in [*self.files()]:
            if os.path.lexists(path):
                self.twin(path).unlink(missing_ok=True)
        self.is_muted = self.is_preparing = self.is_replay = False
        self._deleted.clear()
        self._own.clear()

    def _is_free(self, path: Path) -> bool:
        """Even a lock or a cache stays private if its folder exists only here."""
        folder = path.parent
        return not self.is_muted or (path not in self.scope and (folder.is_dir() or not self.twin(folder).is_dir()))

    def _may_add(self, path: Path) -> bool:
        """A script may download its data before the training. In a shared folder, it may only fill a cache."""
        return self.is_preparing and (not self.is_shared or self.scope.may_be_cache(path))

    def _may_be_real(self, path: Path, is_log: bool) -> bool:
        """The first machine would add to the same log."""
        is_new = path.parent.is_dir() and not (os.path.lexists(path) or is_log)
        return self._may_add(path) and (is_new or path in self._own)

    def _made_here(self, path: Path) -> Path:
        self._own.add(path)
        return path

    def _is_deleted(self, path: Path) -> bool:
        return bool(self._deleted) and self._is_marked(path, self._deleted.__contains__)

    @staticmethod
    def _is_marked(path: Path, has: Callable[[Path], bool]) -> bool:
        return any(map(has, (path, *path.parents)))


def _stamped(path: Path) -> Path:
    """Return a name that changes with the file's content."""
    found = path.lstat()
    return path / f"{found.st_mtime_ns}-{found.st_size}"


def _copy(source: Path, target: Path, deleted: set[Path]) -> None:
    def left_out(folder: str, names: list[str]) -> list[str]:
        return [name for name in names if Path(folder, name) in deleted]

    if source.is_dir() and not source.is_symlink():
        shutil.copytree(source, target, symlinks=True, ignore=left_out, dirs_exist_ok=True)
    else:
        target.unlink(missing_ok=True)
        shutil.copy2(source, target, follow_symlinks=False)


def move_merging(source: Path, target: Path) -> None:
    """Move a file or a folder. A folder that is there already keeps its other files."""
    if not target.is_dir():
        shutil.move(source, target)
        return
    for each in [*source.iterdir()]:
        move_merging(each, target / each.name)
    source.rmdir()


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink()
