"""Runs simulations in parallel. Each is one child of the fork server."""

import os
import signal
import threading
from multiprocessing.connection import wait
from multiprocessing.context import ForkServerProcess
from pathlib import Path

from distsgd.runner.errors import InterruptedRunError
from distsgd.runner.launchers.failures import error_of, first_failure
from distsgd.runner.launchers.fork_server import accept_ctrl_c
from distsgd.runner.runs.folder import RunFolder

OUT_OF_MEMORY = "\nIf memory ran out, set launcher.at_once=1 to simulate one run at a time."


class SideBySide:
    """Launches simulations from several threads. Another thread can stop them all."""

    def __init__(self) -> None:
        self._running: set[ForkServerProcess] = set()
        self._lock = threading.Lock()
        self._signal: int | None = None

    def launch(self, folder: Path) -> None:
        """Simulate the run in `folder` to its end, or raise `RunFailedError` or `InterruptedRunError`."""
        process = ForkServerProcess(target=_only_rank, args=(str(folder.resolve()),))
        with self._lock:
            if self._signal is not None:
                raise InterruptedRunError(self._signal)
            process.start()
            self._running.add(process)
        wait([process.sentinel])
        with self._lock:  # `start` polls all other processes, and an exit status can be read only once
            process.join()
            self._running.discard(process)
        if process.exitcode:
            if self._signal or process.exitcode == -signal.SIGINT:  # Ctrl-C may reach the child first
                raise InterruptedRunError(self._signal or signal.SIGINT)
            hint = OUT_OF_MEMORY if process.exitcode == -signal.SIGKILL else ""
            raise error_of(first_failure(RunFolder(folder).log_folder, 0, process.exitcode), hint)

    def stop(self, number: int) -> None:
        """Terminate the running simulations after signal `number`, and start no more."""
        with self._lock:
            self._signal = number
            for process in self._running:
                process.terminate()


def _only_rank(folder: str) -> None:
    accept_ctrl_c()
    os.environ |= {"RANK": "0", "LOCAL_RANK": "0"}  # as elastic launch would set them
    from distsgd.runner.training.process import main_rank

    main_rank(folder)
