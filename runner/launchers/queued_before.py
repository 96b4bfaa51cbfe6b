"""Lets queued jobs of the first release import modules by their old names."""

import sys

from distsgd.core.conf.names import FINDER


class QueuedBefore:
    """A job environment that is never active. Submitit creates this plugin before it unpickles a job."""

    def __init__(self) -> None:
        if FINDER not in sys.meta_path:
            sys.meta_path.append(FINDER)  # last, because a job may bring its own snapshot of the code

    def name(self) -> str:
        return "distsgd"

    def activated(self) -> bool:
        return False
