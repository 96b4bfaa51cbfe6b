"""Lets an added machine end an evaluation early. Its script then has false numbers, so it is muted as in a replay.

A script that fails after that gets whole evaluations from its next start on.
"""

import atexit
import sys
from functools import cache
from pathlib import Path

from distsgd.core.joined import joined
from distsgd.integrations.muting.stages import MUTING
from distsgd.own_loop.ranks.watch import log
from distsgd.participant.participant import Participant

MARKER = "whole-evaluations"  # in the launcher's folder
SHORTENS = (
    "distsgd: this added machine ends evaluations early, so results that its script prints COVER ONLY SOME SAMPLES. "
    "The first machine has the true ones. --own-files changes that"
)
FAILED = (
    "distsgd: this added machine has ended an evaluation early, which may have caused that error. "
    "From its next start on, it runs WHOLE EVALUATIONS"
)


def is_allowed() -> bool:
    return MUTING.is_added and (launcher := joined()) is not None and not Path(launcher.folder, MARKER).exists()


def note(participant: Participant) -> None:
    """The script stays muted until the next `MUTING.follow`."""
    _begin()
    MUTING.doubt_evaluation(participant)


@cache
def _begin() -> None:
    def explain(marker: Path) -> None:
        if isinstance(getattr(sys, "last_value", None), Exception):
            marker.touch()
            log.warning(FAILED)

    log.warning(SHORTENS)
    if launcher := joined():
        atexit.register(explain, Path(launcher.folder, MARKER))
