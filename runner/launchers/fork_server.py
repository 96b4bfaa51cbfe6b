"""All ranks are forked from one server process, so torch is imported once for a whole sweep."""

import contextlib
import multiprocessing
import os
import signal
import sys
import threading
import traceback
from collections.abc import Mapping, Sequence
from multiprocessing import forkserver, resource_tracker, util
from pathlib import Path
from typing import Any

import distsgd
from distsgd.runner.emulation.switch import Hosts
from distsgd.runner.machine.forking import has_called_cuda
from distsgd.runner.machine.memory import kept_until_exit
from distsgd.runner.runs.folder import RunFolder

HOME = Path(distsgd.__file__).parents[1]
IN_SERVER = ("distsgd.runner.launchers.quiet_start", "distsgd.runner.launchers.unspoiled")
PRELOAD = "distsgd.runner.launchers.preload"
LIBRARIES = "DISTSGD_LIBRARIES"  # the variable that tells a new server what else to import
SPAWN = util.spawnv_passfds  # how multiprocessing starts a new interpreter


def start(libraries: Sequence[str]) -> None:
    """Start the server, unless it is running. It imports `libraries` in the background, unless they call CUDA.

    If this process can be forked safely, it imports torch and forks the server. Otherwise the server is a new
    interpreter. It starts in HOME so that it imports this code, even if the user works in another checkout.
    """
    multiprocessing.set_forkserver_preload([*IN_SERVER])
    if can_fork():
        with kept_until_exit():
            import distsgd.runner.launchers.preload  # noqa: F401

        if not has_called_cuda():
            util.spawnv_passfds = _fork_server  # type: ignore[assignment]
    with contextlib.chdir(HOME), contextlib.ExitStack() as undo:
        undo.callback(setattr, util, "spawnv_passfds", SPAWN)
        resource_tracker.ensure_running()  # first, because it unblocks SIGINT
        # The server and its children inherit the mask. A blocked Ctrl-C arrives later; an ignored one would be lost.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        undo.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        os.environ[LIBRARIES] = " ".join(libraries)
        undo.callback(os.environ.pop, LIBRARIES)
        forkserver.ensure_running()


def run_rank(folders: Sequence[str], variables: Mapping[str, str], hosts: Hosts | None = None, **options: Any) -> bool:
    """Run one rank in a child of the server, with `main_rank`'s options. Return whether a signal has halted it.

    With emulated hosts, the process first moves onto its host.
    """
    os.environ.update(variables)
    rank = int(os.environ["RANK"])
    try:
        accept_ctrl_c()
        if hosts is not None:
            hosts.enter(rank)
        from distsgd.runner.launchers.process import main_rank
    except Exception as error:  # the rank has no log yet
        RunFolder(Path(folders[0])).write_error(rank, f"{type(error).__name__}: {error}", traceback.format_exc())
        raise
    return main_rank(*folders, **options) is not None


def accept_ctrl_c() -> None:
    """Let Ctrl-C end this child of the server; at once, if it was pressed while the child was starting."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])


def can_fork() -> bool:
    """Return whether this process is sure to have no other threads, which a fork would lose."""
    return "torch" not in sys.modules and threading.active_count() == 1


def _fork_server(_: object, arguments: Sequence[str], kept: Sequence[int]) -> int:
    """Replace SPAWN: run the code of `python -c` in a fork that has only the `kept` files open. Return its pid."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        stream.flush()  # otherwise each rank would print the buffered text again
    if process := os.fork():
        return process
    try:
        util.spawnv_passfds = SPAWN
        sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__
        for inherited in (forkserver._forkserver, resource_tracker._resource_tracker):
            type(inherited).__init__(inherited)  # one is locked, and both refer to the parent's processes
        for number in [int(path.name) for path in Path("/dev/fd").iterdir()]:
            if number > 2 and number not in kept:
                with contextlib.suppress(OSError):  # the descriptor that listed /dev/fd is already closed
                    os.close(number)
        code, *sys.argv[1:] = arguments[arguments.index("-c") + 1 :]
        exec(code, {})
    except EOFError:  # the launcher was stopped in the middle of a request
        pass
    except Exception:  # the launcher would only see a closed socket
        traceback.print_exc()
    finally:
        os._exit(0)
