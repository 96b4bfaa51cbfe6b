"""Makes a process exit when another one ends or is killed."""

import multiprocessing
import os
import threading
from multiprocessing.connection import wait

from distsgd.runner.machine import libc


def die_with_parent() -> None:
    """Exit when the launcher ends. Linux's parent-death signal cannot do this: the real parent is the fork server."""
    if parent := multiprocessing.parent_process():
        _exit_when_readable(parent.sentinel)


def die_with(process: int) -> None:
    """Exit when the process with this id ends. Raise OSError if it has already ended."""
    _exit_when_readable(libc.call("syscall", libc.PIDFD_OPEN, process, 0))


def _exit_when_readable(descriptor: int) -> None:
    def watch() -> None:
        wait([descriptor])
        os._exit(1)

    threading.Thread(target=watch, name="lifeline", daemon=True).start()
