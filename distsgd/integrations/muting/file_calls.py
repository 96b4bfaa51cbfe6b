"""Leads Python's file functions, and those of a few libraries with native code, through the `PrivateFiles`."""

import builtins
import io
import os
import shlex
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial, wraps
from pathlib import Path
from types import ModuleType
from typing import Any

from distsgd.integrations.muting.private_files import PrivateFiles

Choice = Callable[[PrivateFiles, Path], Path]  # of the path that a call really gets
Call = Callable[..., Any]

READ: Choice = PrivateFiles.to_read
LOAD: Choice = PrivateFiles.to_load
WRITE: Choice = PrivateFiles.to_write
UPDATE: Choice = partial(PrivateFiles.to_write, keeps_content=True)
APPEND: Choice = partial(PrivateFiles.to_write, keeps_content=True, appends=True)
DATABASE: Choice = PrivateFiles.to_keep_open
MAKE: Choice = PrivateFiles.to_make
PATHS: dict[str, dict[str, dict[str, Choice | None]]] = {  # by module and function: its first parameters
    "os": {
        **{name: {"path": READ} for name in ("stat", "lstat", "access", "readlink", "chdir", "statvfs")},
        **{name: {"path": READ} for name in ("listxattr", "getxattr")},
        **{name: {"path": UPDATE} for name in ("chmod", "chown", "utime", "truncate", "setxattr")},
        "link": {"src": READ, "dst": WRITE},
        "symlink": {"src": None, "dst": WRITE},
    },
    "torch": {"save": {"obj": None, "f": WRITE}, "load": {"f": LOAD}},
    "torch.jit": {"save": {"m": None, "f": WRITE}, "load": {"f": READ}, "ScriptModule.save": {"": None, "f": WRITE}},
    "safetensors": {"serialize_file": {"tensor_dict": None, "filename": WRITE}, "safe_open": {"filename": LOAD}},
    "pyarrow": {"memory_map": {"path": READ}},
    "pyarrow.parquet.core": {"ParquetWriter.__init__": {"": None, "where": WRITE}, "read_table": {"source": READ}},
    "pyarrow.feather": {"write_feather": {"df": None, "dest": WRITE}},
    "sqlite3.dbapi2": {"connect": {"database": DATABASE}},
    "cv2": {"imwrite": {"filename": WRITE}},
    "tokenizers": {"Tokenizer.save": {"": None, "path": WRITE}, "Tokenizer.from_file": {"path": READ}},
}


class _Diversion(threading.local):
    """Whether this thread is inside a call that has been diverted already."""

    is_busy = False


_THREAD = _Diversion()
_FILES: list[PrivateFiles] = []  # empty while nothing is diverted
_HAS_BEGUN = threading.Event()


def divert_to(files: PrivateFiles | None) -> None:
    _FILES[:] = [files] if files else []
    if files and not _HAS_BEGUN.is_set():
        _HAS_BEGUN.set()
        adapt(os)
        _replace(builtins, "open", _open)
        vars(io)["open"] = builtins.open
        _replace(os, "open", _os_open)
        _replace(os, "mkdir", _mkdir)
        _replace(os, "listdir", _listdir)
        _replace(os, "scandir", _scandir)
        for name in ("remove", "unlink", "rmdir"):
            _replace(os, name, _delete)
        for name in ("rename", "replace"):
            _replace(os, name, _rename)
        _replace(shutil, "rmtree", _delete)
        _replace(os, "system", _system)
        _replace(subprocess.Popen, "__init__", _start)
        _replace(subprocess.Popen, "wait", _run)


def adapt(module: ModuleType) -> None:
    for name, parameters in PATHS[module.__name__].items():
        kind, _, function = name.rpartition(".")
        if hasattr(owner := getattr(module, kind, None) if kind else module, function):
            _replace(owner, function, partial(_with_paths, parameters))


def adapt_h5py(module: Any) -> None:
    def open_file(
        files: PrivateFiles, call: Call, /, file: Any, name: Any, mode: str = "r", *rest: Any, **more: Any
    ) -> Any:
        return call(file, _chosen(files, READ if mode == "r" else DATABASE, name), mode, *rest, **more)

    _replace(module.File, "__init__", open_file)


@contextmanager
def undiverted() -> Iterator[None]:
    before = _THREAD.is_busy
    _THREAD.is_busy = True
    try:
        yield
    finally:
        _THREAD.is_busy = before


class _Replaced(partial[Any]):
    """A function of a module. Like those that it replaces, it stays unbound if a class keeps it."""

    def __get__(self, *_: object) -> "_Replaced":
        return self

    def __reduce__(self) -> str:
        return str(vars(self)["__qualname__"])


def _replace(owner: Any, name: str, around: Call) -> None:
    original = getattr(owner, name)

    def call(*arguments: Any, **options: Any) -> Any:
        is_relative = options and any(options.get(key) is not None for key in ("dir_fd", "src_dir_fd", "dst_dir_fd"))
        if not _FILES or _THREAD.is_busy or is_relative:
            return original(*arguments, **options)
        return around(_FILES[0], original, *arguments, **options)

    is_built_in = owner in (os, builtins)
    replaced = wraps(original, updated=())(_Replaced(call) if is_built_in else call)
    for known in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        if original in known:
            known.add(replaced)
    setattr(owner, name, replaced)


def _absolute(given: Any) -> Path | None:
    """Return None for a file's number, or an open file."""
    if not isinstance(given, str | bytes | os.PathLike) or not os.fspath(given):
        return None
    return Path(os.path.abspath(os.fsdecode(given)))  # noqa: PTH100 - this removes "..", and asks no disk


def _chosen(files: PrivateFiles, choice: Choice, given: Any) -> Any:
    if (path := _absolute(given)) is None:
        return given
    with undiverted():
        chosen = choice(files, path)
    return given if chosen == path else bytes(chosen) if isinstance(given, bytes) else str(chosen)


def _with_paths(
    parameters: dict[str, Choice | None], files: PrivateFiles, call: Call, /, *arguments: Any, **options: Any
) -> Any:
    given = [*arguments]
    for place, (name, choice) in enumerate(parameters.items()):
        if choice and place < len(given):
            given[place] = _chosen(files, choice, given[place])
        elif choice and name in options:
            options[name] = _chosen(files, choice, options[name])
    return call(*given, **options)


def _open(files: PrivateFiles, call: Call, /, file: Any, mode: str = "r", *rest: Any, **options: Any) -> Any:
    choice = WRITE if {*mode} & {*"wx"} else APPEND if "a" in mode else UPDATE if "+" in mode else READ
    return call(file if options.get("opener") else _chosen(files, choice, file), mode, *rest, **options)


def _os_open(files: PrivateFiles, call: Call, /, path: Any, flags: int, *rest: Any, **options: Any) -> Any:
    writes = flags & (os.O_ACCMODE | os.O_CREAT)
    update = APPEND if flags & os.O_APPEND else UPDATE
    choice = WRITE if flags & (os.O_TRUNC | os.O_EXCL) else update if writes else READ
    if flags & os.O_EXCL and rest == (0o600,):
        _note_temporary(files, path)
    return call(_chosen(files, choice, path), flags, *rest, **options)


def _mkdir(files: PrivateFiles, call: Call, /, path: Any, *rest: Any, **options: Any) -> Any:
    if rest == (0o700,):
        _note_temporary(files, path)
    return call(_chosen(files, MAKE, path), *rest, **options)


def _note_temporary(files: PrivateFiles, given: Any) -> None:
    """`tempfile` shows in the modes that it asks for. Other programs and native code must find what it makes."""
    if path := _absolute(given):
        with undiverted():
            files.scope.note_temporary(path)


def _delete(files: PrivateFiles, call: Call, /, path: Any, *rest: Any, **options: Any) -> None:
    with undiverted():
        if (whole := _absolute(path)) is None:
            call(path, *rest, **options)
        else:
            files.delete(whole, lambda each: call(path if each == whole else each, *rest, **options))


def _run(files: PrivateFiles, call: Call, /, *arguments: Any, **options: Any) -> Any:
    files.forget_deletions()
    return call(*arguments, **options)


def _system(files: PrivateFiles, call: Call, /, command: str) -> Any:
    with undiverted():
        folder = files.for_programs()
    return _run(files, call, f"cd {shlex.quote(str(folder))} || exit\n{command}" if folder else command)


def _start(files: PrivateFiles, call: Call, /, *arguments: Any, cwd: Any = None, **options: Any) -> Any:
    with undiverted():
        folder = files.for_programs()
    return call(*arguments, cwd=cwd or folder, **options)


def _rename(files: PrivateFiles, call: Call, /, src: Any, dst: Any, **options: Any) -> None:
    old = _absolute(src)
    new = _absolute(dst)
    with undiverted():
        if not (old and new and files.rename(old, new)):
            call(src, dst, **options)


class _Entry:
    """An entry of a listing, under the path that the script would see alone."""

    def __init__(self, folder: str | os.PathLike[str], entry: os.DirEntry[str]) -> None:
        self.path = os.path.join(folder, entry.name)  # noqa: PTH118 - this keeps a leading "./"
        self._entry = entry

    def __getattr__(self, name: str) -> Any:
        return getattr(self._entry, name)

    def __fspath__(self) -> str:
        return self.path


class _Listing(Iterator[_Entry]):
    """What `os.scandir` returns."""

    def __init__(self, folder: str | os.PathLike[str], entries: list[os.DirEntry[str]]) -> None:
        self._entries = (_Entry(folder, each) for each in entries)

    def __next__(self) -> _Entry:
        return next(self._entries)

    def __enter__(self) -> "_Listing":
        return self

    def close(self, *_: object) -> None:
        pass

    __exit__ = close


def _entries(files: PrivateFiles, path: Any) -> list[os.DirEntry[str]] | None:
    folder = None if isinstance(path, bytes) else _absolute("." if path is None else path)
    with undiverted():
        return files.entries(folder) if folder else None


def _listdir(files: PrivateFiles, call: Call, /, path: Any = None) -> Any:
    entries = _entries(files, path)
    return call(path) if entries is None else [each.name for each in entries]


def _scandir(files: PrivateFiles, call: Call, /, path: Any = None) -> Any:
    entries = _entries(files, path)
    return call(path) if entries is None else _Listing(path or ".", entries)
