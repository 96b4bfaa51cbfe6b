"""The process that all ranks are forked from: it has loaded what they import, so that none has to."""

from __future__ import annotations

import contextlib
import gc
import multiprocessing
import os
import signal
import sys
import threading
import traceback
from collections.abc import Iterator, Sequence
from multiprocessing import forkserver, resource_tracker, util
from pathlib import Path
from typing import NoReturn

import distsgd

HOME = Path(distsgd.__file__).parents[1]
PRELOADED = ("distsgd.runner.launchers.quiet_start", "distsgd.runner.training.preload")


def start(libraries: Sequence[str]) -> None:
    """Start it, unless it runs. It is undisturbed by Ctrl-C, and loads these libraries while this process goes on.

    Where torch is not yet loaded here, it is first, and the server is forked from this process: torch takes seconds to
    load, and is loaded once. Else the server loads it: threads that torch or others have begun would be missing in it.

    It starts where the code of this process lies, and a new process imports from there first: the user may stand in
    another checkout. A rank goes back to the user's folder and takes this process's `sys.path`.
    """
    multiprocessing.set_forkserver_preload([*PRELOADED, *libraries])
    forked = can_fork()
    if forked:
        import distsgd.runner.training.preload  # noqa: F401
    with contextlib.chdir(HOME), _forked() if forked else contextlib.nullcontext():
        resource_tracker.ensure_running()  # first, because it unblocks SIGINT
        # The server and its children inherit the mask. A blocked Ctrl-C arrives later; an ignored one would be lost.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            forkserver.ensure_running()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def accept_ctrl_c() -> None:
    """Let Ctrl-C end this child of the server; at once, if it was pressed while the child was starting."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])


def can_fork() -> bool:
    """Whether no thread would be missing in a copy of this process: neither Python's nor those of torch."""
    return "torch" not in sys.modules and threading.active_count() == 1


@contextlib.contextmanager
def _forked() -> Iterator[None]:
    """Have multiprocessing fork its server from this process, which it would start as a new one."""
    usual = util.spawnv_passfds

    def fork(_: object, arguments: Sequence[str], kept: Sequence[int]) -> int:
        """What follows `python -c` in a process with these files open and no others."""
        for stream in filter(None, (sys.stdout, sys.stderr)):
            stream.flush()  # or else each rank would write it again
        if process := os.fork():
            return process
        util.spawnv_passfds = usual
        _serve(arguments[-1], kept)

    util.spawnv_passfds = fork  # type: ignore[assignment]
    try:
        yield
    finally:
        util.spawnv_passfds = usual


def _serve(code: str, kept: Sequence[int]) -> NoReturn:
    """Run the server in the new process, which is like one that has just begun, but for what is loaded."""
    try:
        sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__
        for inherited in (forkserver._forkserver, resource_tracker._resource_tracker):
            type(inherited).__init__(inherited)  # one is locked, and both are about processes of this one's parent
        for number in [int(path.name) for path in Path("/dev/fd").iterdir()]:
            if number > 2 and number not in kept:
                with contextlib.suppress(OSError):  # the one by which the folder was read
                    os.close(number)
        gc.freeze()  # no rank looks for garbage in what all share
        exec(code, {})
    except EOFError:  # the launcher was stopped in the middle of a request
        pass
    except Exception:  # whoever waits for a rank would see a closed socket alone
        traceback.print_exc()
    finally:
        os._exit(0)
