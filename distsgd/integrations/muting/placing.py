"""Moves a muted script's true files into place, once its machine owns the job or has the final model."""

import logging
import os
from collections.abc import Callable, Collection
from pathlib import Path

from distsgd.integrations.muting.private_files import PrivateFiles

log = logging.getLogger("distsgd")
KEPT = "distsgd: this machine leaves its script's files in %s, because another machine writes into their folder"
NOT_REPLACED = "distsgd: this machine replaces no file, because some are newer than the run. Its own ones are in %s"
REPLAYED = "distsgd: after a replay or a shortened evaluation, these files may be wrong. So they stay in %s: %s"
NEW_FOLDER = (
    "distsgd: if the script names a new folder at each start, its earlier results are in the earlier folder, and "
    "THE NEW ONE IS INCOMPLETE. Give it a fixed folder"
)
SHOWN = 5  # files


def as_first(files: PrivateFiles, true: Collection[Path], may_replace: Callable[[Path], bool], started: float) -> None:
    """The real files are this machine's own, from before the replay. `started` is this start of the script."""
    has_new_folder = any(_is_new(each.parent, started) for each in files.files() if not files.is_true(each))
    for each in true:
        if may_replace(each) or not each.exists():
            files.place(each)
    if _name_false(files) and has_new_folder:
        _say(NEW_FOLDER)


def as_added(files: PrivateFiles, true: Collection[Path], since: float, started: float) -> None:
    """Real files that are newer than `since` are another machine's. Older ones are its own, or from an earlier run."""
    if not any(files.files()):
        return
    if files.is_shared or any(files.is_anothers(each, max(since, started)) for each in files.files()):
        _say(KEPT, files.twin(files.scope.working_folder))
        return
    is_unsure = any(files.is_anothers(each, since) for each in files.files())  # the user may have copied it here
    for each in true:
        if not (is_unsure and each.exists()):
            files.place(each)
    if is_unsure:
        _say(NOT_REPLACED, files.twin(files.scope.working_folder))
    _name_false(files)


def _name_false(files: PrivateFiles) -> bool:
    """Return whether there are any."""
    missing = [each for each in files.files() if not (files.is_true(each) or each.exists())]
    if names := sorted(os.path.relpath(each, files.scope.working_folder) for each in missing):
        listed = ", ".join(names[:SHOWN]) + ", and more" * (len(names) > SHOWN)
        _say(REPLAYED, files.twin(files.scope.working_folder), listed)
    return bool(names)


def _is_new(folder: Path, started: float) -> bool:
    """Return whether this folder, or the nearest that exists, holds nothing from an earlier start."""
    nearest = next(each for each in (folder, *folder.parents) if each.is_dir())
    return all(each.lstat().st_mtime >= started for each in nearest.iterdir())


def _say(text: str, *values: object) -> None:
    if os.environ.get("LOCAL_RANK", "0") == "0":
        log.warning(text, *values)
