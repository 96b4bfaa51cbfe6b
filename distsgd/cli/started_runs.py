"""What `distsgd start` keeps in --folder, so that later commands there need neither a place nor a secret.

start.json   the runs that it has begun, the last used one first. Only the user can read it
start.lock   held while it runs
.gitignore   keeps the secrets out of commits
"""

import contextlib
import json
import os
from pathlib import Path
from typing import NamedTuple

from distsgd.cli.own_folder import name_of, try_lock, unusable
from distsgd.core.files import json_or_problem, replacing
from distsgd.errors import ConfigError, require


class StartedRun(NamedTuple):
    """A run that `distsgd start` has begun. Its `command` only serves to recognise it, and is never run from here."""

    place: str
    secret: str
    command: str
    typed_in: str  # the working folder, relative to --folder
    is_chosen: bool  # the user has not named the place, so its address may change
    serves: bool = True  # this machine runs the meeting place, unless another answers


class StartedRuns:
    """The list of the runs that were started with one --folder."""

    def __init__(self, root: Path) -> None:
        self.root = root.expanduser()
        self.file = self.root / "start.json"

    def read(self) -> list[StartedRun]:
        if not self.file.exists():
            return []
        content, problem = json_or_problem(self.file)
        with contextlib.suppress(KeyError, TypeError):
            runs = [StartedRun(**each) for each in content["runs"]]
            if all(isinstance(text, str) for run in runs for text in (run.place, run.secret)):
                return runs
        remedy = "restore that file, or delete it and name the PLACE"
        raise ConfigError("--folder", self.root, problem or f"{self.file} is damaged", remedy)

    def last(self) -> StartedRun:
        runs = self.read()
        problem = f"is needed, because --folder {self.root} has no run that distsgd start has begun"
        require(runs, "PLACE", ..., problem, "name it, or go to the folder in which you have typed distsgd start")
        return runs[0]

    def at(self, place: str) -> StartedRun | None:
        """Return None also if the file is damaged or another user's, because a named place works without it."""
        with contextlib.suppress(ConfigError, OSError):
            return next((run for run in self.read() if run.place == in_full(place)), None)
        return None

    def keep(self, run: StartedRun) -> None:
        before = self.read()
        runs = [run, *(each for each in before if name_of(each.place) != name_of(run.place))]
        if runs == before:  # the disk may be full
            return
        with contextlib.suppress(OSError), (self.root / ".gitignore").open("x") as ignored:
            ignored.write(f"{self.file.name}\n")
        try:
            with replacing(self.file) as draft:
                draft.touch(mode=0o600, exist_ok=False)
                with draft.open("w") as file:
                    print(json.dumps({"runs": [each._asdict() for each in runs]}, indent=2), file=file, flush=True)
                    os.fsync(file.fileno())
        except OSError as error:
            raise unusable(self.root, error) from None

    def lock(self, stack: contextlib.ExitStack) -> None:
        """Allow one start at a time, so that `distsgd stop` without a place has one meaning."""
        is_free = try_lock(self.root, self.root / "start.lock", stack)
        remedy = "join its run with the line that it has printed, stop it, or name another --folder"
        require(is_free, "--folder", self.root, "another distsgd start is running with it", remedy)


def in_full(place: str) -> str:
    """Spell a place so that it means the same in any working folder."""
    return place.strip().rstrip("/") if "://" in place else str(Path(place).expanduser().absolute())
