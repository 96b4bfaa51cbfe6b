"""A process of the command that `distsgd join` has started: which training it runs, and how it ends."""

import contextlib
import os
import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import NoReturn

import psutil

from distsgd.core.joined import VARIABLE, Joined, Outcome, is_running, joined, note_refusal
from distsgd.core.output import with_machines
from distsgd.errors import ConfigError, DistsgdError

NOT_FINISHED = 75  # the exit code EX_TEMPFAIL: try again later
MOST_PATHS = 20  # outside the working folder that are searched for results
SHELLS = {"sh", "bash", "dash", "zsh", "ksh", "fish", "tcsh", "busybox"}
MISTAKES = SyntaxError, IndentationError, TabError, NameError, ImportError, ModuleNotFoundError, FileNotFoundError
FINISHED: Counter[str] = Counter()  # the trainings that the command has ended, by the launcher's folder
_FIRST: dict[str, int] = {}  # the number of this process's first training


def exit_unfinished() -> NoReturn:
    """Exit, and end the command's shell scripts as Ctrl-C would. Without `set -e`, they would go on."""
    ours = os.environ.get(VARIABLE)
    for parent in reversed(psutil.Process().parents()) if ours else ():
        with contextlib.suppress(psutil.Error):
            if Path(parent.exe()).name in SHELLS and parent.environ().get(VARIABLE) == ours:
                parent.terminate()
    raise SystemExit(NOT_FINISHED)


def training_number(launcher: Joined) -> int:
    """Return the number of this process's next training. Call this before it first meets its machine's others."""
    if launcher.folder not in _FIRST:
        _FIRST[launcher.folder] = FINISHED[launcher.folder] = _first_number(launcher)
    return FINISHED[launcher.folder]


def about_process(launcher: Joined) -> dict[str, int]:
    """Return what the command's next process needs to know of this one."""
    return {"pid": os.getpid(), "parent": os.getppid(), "first_training": _FIRST.get(launcher.folder, 0)}


def paths_outside(words: Iterable[str]) -> list[str]:
    """Return the paths outside the working folder that these arguments may name. They need not exist yet."""
    is_file = {}
    for part in (part for word in words for part in (word, word.partition("=")[2])):
        with contextlib.suppress(OSError, RuntimeError, ValueError):  # most words are no paths
            path = Path(part.strip("'\";")).expanduser().resolve()
            if path.name and not path.is_relative_to(Path.cwd()):
                is_file[str(path)] = path.is_file()
    return sorted(is_file, key=is_file.__getitem__)[:MOST_PATHS]  # a long list of data files must not hide a folder


def _first_number(launcher: Joined) -> int:
    """Count on from the command's last process. If that has not finished, this one must not get its checkpoint."""
    last = launcher.reported
    if last.get("state") == Outcome.REFUSED:
        exit_unfinished()
    if "pid" not in last:
        return 0
    if last["parent"] == os.getppid() and os.environ.get("TORCHELASTIC_RESTART_COUNT", "0") != "0":
        return int(last["first_training"])
    if last["state"] == Outcome.FINISHED:
        return int(last["training"]) + 1
    if is_running(last["pid"]):
        problem = "runs two trainings at the same time"
        raise ConfigError("COMMAND", ..., problem, "give each its own distsgd join, with its own name")
    launcher.note_error("a training has ended early, and the command went on to the next")
    exit_unfinished()


def is_explained(error: BaseException) -> bool:
    """Tell the launcher of an uncaught error. Return whether it needs no traceback."""
    if (launcher := joined()) is None:
        return False
    is_passed_on = type(error).__name__ in ("ChildFailedError", "CalledProcessError")
    if is_passed_on and has_ended_on_purpose():
        return True  # torchrun and its like only repeat the exit code
    note_refusal(error)
    text = with_machines(str(error)) if isinstance(error, DistsgdError) else str(error)
    may_follow = is_passed_on or "LOCAL_RANK" in os.environ or launcher.outcome is not Outcome.STARTING
    launcher.note_error(f"{type(error).__name__}: {text}", type(error) in MISTAKES, may_follow)
    if isinstance(error, ConfigError):
        print(f"distsgd: {text}", file=sys.stderr)
    return isinstance(error, ConfigError)


def has_ended_on_purpose() -> bool:
    return (launcher := joined()) is not None and launcher.outcome in (Outcome.STOPPED, Outcome.REFUSED)
