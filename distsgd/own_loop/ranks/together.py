"""Makes all ranks succeed or fail together when they save or load, so that none waits for one that has failed."""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from distsgd.core.network.streams import reason
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.ranks.watch import log
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.storage.bucket_saves import BucketSaves

AWAY = errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.ESTALE, errno.ETIMEDOUT  # a wrong path is none of them


class NotSavedError(Exception):
    """All processes of this worker give up a save, and have said so."""


@contextmanager
def together(stepper: Stepper, task: str) -> Iterator[None]:
    """Run a block that does not communicate, and wait for all ranks. If it fails on one, all raise an error."""
    try:
        yield
    except Exception as error:
        text = f"rank {stepper.worker.mesh.rank} could not {task}: {type(error).__name__}: {error}"
        gather(stepper, text)
        if isinstance(error, ConfigError):
            raise
        raise LoopError(text) from error
    if texts := [*filter(None, gather(stepper, None))]:
        raise LoopError(texts[0])


@contextmanager
def saving_into(stepper: Stepper, place: Path | BucketSaves, may_fail: bool) -> Iterator[None]:
    """Like `together`. With `may_fail`, warn and raise `NotSavedError` if the storage is full or unreachable."""
    problem = None
    with together(stepper, f"save into {place}"):
        try:
            yield
        except (OSError, RuntimeError) as error:
            cause = error if isinstance(error, OSError) else error.__context__  # torch.save hides it
            if not may_fail or not isinstance(cause, OSError) or (isinstance(place, Path) and cause.errno not in AWAY):
                raise
            problem = reason(cause)
    if may_fail and (problems := [*filter(None, gather(stepper, problem))]):
        say(stepper, f"COULD NOT SAVE step {stepper.worker.step} into {place} ({problems[0]}), but goes on")
        raise NotSavedError(problems[0])


def gather(stepper: Stepper, value: Any) -> list[Any]:
    with stepper.watch:
        return stepper.worker.mesh.gather(value)


def say(stepper: Stepper, text: str) -> None:
    if stepper.worker.mesh.local_rank == 0:
        log.warning("distsgd: worker %d %s", stepper.worker.rank, text)
