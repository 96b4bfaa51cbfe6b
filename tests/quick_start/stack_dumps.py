"""Lets one process of a test ask the others for their stacks, even if they are stuck in C code."""

import contextlib
import faulthandler
import fcntl
import os
import signal
import time

FILE = "TEST_STACKS_FILE"  # the variable that names the file to which all processes of a pytest process append
SIGNAL = signal.SIGURG  # a process that does not listen ignores it


def listen():
    """Make this process and its forks answer."""

    def register():
        with contextlib.suppress(KeyError, OSError), open(os.environ[FILE], "a") as file:  # noqa: PTH123
            # A high number is not used again after a process has closed all its files.
            faulthandler.register(SIGNAL, fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, 500))

    register()
    os.register_at_fork(after_in_child=register)


def ask(pid):
    """Return the stacks of all threads of a process."""
    with open(os.environ[FILE]) as file, contextlib.suppress(ProcessLookupError):  # noqa: PTH123
        file.seek(0, os.SEEK_END)
        os.kill(pid, SIGNAL)
        os.kill(pid, signal.SIGCONT)  # a test may have frozen it
        text = ""
        for _ in range(20):
            time.sleep(0.1)
            if not (more := file.read()) and text:
                return text
            text += more
    return "(no Python stacks)\n"
