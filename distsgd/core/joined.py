"""What `distsgd join` and the command that it has started tell each other.

The launcher sets one environment variable. The rest goes through its folder, because any number of other launchers,
such as torchrun, may stand between the two.

checkpoint/    the last state of this machine
outcome.json   how far the command has come
leave          asks the training to save and to exit
"""

import contextlib
import json
import os
from collections.abc import Iterator
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from distsgd.core.files import Row, read_json, write_json
from distsgd.errors import ConfigError

VARIABLE = "DISTSGD_JOINED"
TAKES_PART: list[bool] = []  # it is filled once this process has begun to create a `DistributedOptimizer`


class Outcome(StrEnum):
    STARTING = "starting"
    WAITING = "waiting"  # for the other machines
    TRAINING = "training"
    FINISHED = "finished"
    STOPPED = "stopped"
    REFUSED = "refused"  # another start would not help


class Joined(NamedTuple):
    place: str
    rank: int
    machines: int  # so many are awaited at the start
    folder: str
    shares: int  # an epoch has the length that it would have on so many machines
    launcher: int  # its process id
    serves: bool = False  # it runs the meeting place
    method: str | None = None
    settings: dict[str, Any] = {}  # noqa: RUF012 - of the method
    own_data: bool = False
    save_every_s: float = 600.0

    @property
    def variables(self) -> dict[str, str]:
        return {VARIABLE: json.dumps(self._asdict())}

    @property
    def checkpoint(self) -> Path:
        return Path(self.folder, "checkpoint")

    @property
    def leave(self) -> Path:
        return Path(self.folder, "leave")

    @property
    def must_leave(self) -> bool:
        """Without its launcher, a training would hold a rank that the next one hands out again."""
        return self.leave.exists() or not psutil.pid_exists(self.launcher)

    @property
    def outcome(self) -> Outcome:
        return Outcome(self.reported.get("state", Outcome.STARTING))

    @property
    def reported(self) -> Row:
        return read_json(Path(self.folder, "outcome.json")) or {}

    def report(self, outcome: Outcome, step: int | None = None) -> None:
        with contextlib.suppress(OSError):  # a full disk must not end the training
            write_json(Path(self.folder, "outcome.json"), {"state": outcome, "step": step})


def joined() -> Joined | None:
    """Return None unless `distsgd join` has started this process."""
    return Joined(**json.loads(text)) if (text := os.environ.get(VARIABLE)) else None


def note_refusal(error: BaseException) -> None:
    """Tell the launcher if another start would end in the same way."""
    if isinstance(error, ConfigError) and (launcher := joined()):
        launcher.report(Outcome.REFUSED)


@contextlib.contextmanager
def noting_refusals() -> Iterator[None]:
    """A script may catch the error and print it by itself, as Hydra does."""
    try:
        yield
    except ConfigError as error:
        note_refusal(error)
        raise
