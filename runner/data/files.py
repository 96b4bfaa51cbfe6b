"""Find the files of a dataset, and collect notes about them for the user."""

import os
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path
from typing import NamedTuple

from distsgd.runner.errors import DataError

found_whole = ContextVar("found_whole", default=False)  # true if the launcher has already checked the files
downloads = ContextVar("downloads", default=True)  # false in a dry run
default_loaders: ContextVar[int | None] = ContextVar("default_loaders", default=None)  # set in a training process
reads_few = ContextVar("reads_few", default=False)  # true if starting loaders and importing a decoder would not pay
notes: dict[str, None] = {}  # an ordered set


def note(text: str) -> None:
    """Add a line that the command prints once before the run."""
    notes[text] = None


def bad_file(place: object, problem: str, remedy: str = "") -> DataError:
    """Return the error for a file in `dataset.root`. The file is the subject of `problem`."""
    return DataError("dataset.root", ..., f"{place} {problem}", remedy)


def corrupt(path: Path, why: object, remedy: str) -> DataError:
    return bad_file(path, f"is corrupt ({why})", f"delete it and {remedy}")


class Layout(NamedTuple):
    """A possible location of a dataset: a folder, and the files that it must contain."""

    folder: Path
    files: tuple[str, ...]

    def paths(self) -> list[Path]:
        return [self.folder / file for file in self.files]

    def missing(self) -> list[str]:
        return [path.name for path in self.paths() if not os.access(path, os.R_OK)]


def base(root: str | None) -> Path:
    """Return the folder to search: `root`, or else $DISTSGD_DATA, or else ./data."""
    return Path(root or os.environ.get("DISTSGD_DATA") or "data").expanduser().absolute()


def complete(layouts: list[Layout]) -> Layout | None:
    """Return the first layout whose files are all readable."""
    return next((layout for layout in layouts if not layout.missing()), None)


def find_or_download(
    name: str, root: str | None, layouts: list[Layout], remedy: str, download: Callable[[], None] | None, megabytes: int
) -> Layout | None:
    """Return the first complete layout, after calling `download` if needed. Return None if a dry run skips that."""
    if download and not complete(layouts):
        if not downloads.get():
            note(f"{name} is missing: without dry_run, {megabytes} MB would be downloaded into {base(root)}")
            return None
        try:
            download()
        except (OSError, RuntimeError) as error:
            raise DataError("dataset.download", True, f"{name} could not be downloaded: {error}", remedy) from error
    if found := complete(layouts):
        return found
    for layout in layouts:
        if len(missing := layout.missing()) < len(layout.files):
            problem = f"{name} is incomplete: {layout.folder} lacks {', '.join(missing)}"
            raise DataError("dataset.root", root, problem, remedy)
    places = ", ".join(dict.fromkeys(str(layout.folder) for layout in layouts))
    problem = f"found no {name} in any of {places}. It consists of the files {', '.join(layouts[0].files)}"
    raise DataError("dataset.root", root, problem, remedy)
