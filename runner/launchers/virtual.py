"""Runs simulations in parallel. Each stack of runs is one child of the fork server."""

import signal
import threading
from collections.abc import Callable, Sequence
from itertools import count
from multiprocessing.connection import wait
from multiprocessing.context import ForkServerProcess
from pathlib import Path

from distsgd.runner.errors import InterruptedRunError, StackError
from distsgd.runner.launchers.failures import NO_SUMMARY, Failure, error_of, first_failure
from distsgd.runner.launchers.fork_server import run_rank
from distsgd.runner.launchers.progress import POLL_S
from distsgd.runner.runs.folder import RunFolder

OUT_OF_MEMORY = "\nIf memory ran out, set launcher.at_once=1 to simulate one run at a time."


class SideBySide:
    """Launches stacks from several threads. Another thread can stop them all."""

    def __init__(self) -> None:
        self._running: dict[int, ForkServerProcess] = {}  # by local rank, which chooses the GPU
        self._lock = threading.Lock()
        self._signal: int | None = None

    def launch(self, folders: Sequence[Path], meanwhile: Callable[[], object]) -> None:
        """Simulate the runs in `folders` in one process, and call `meanwhile` regularly.

        Raise `InterruptedRunError` after a signal. A failure is a `RunFailedError` for one run, else a `StackError`.
        """
        status = self._exit_status([str(folder.resolve()) for folder in folders], meanwhile)
        if status and (self._signal or status == -signal.SIGINT):  # Ctrl-C may reach the child first
            raise InterruptedRunError(self._signal or signal.SIGINT)
        runs = [*map(RunFolder, folders)]
        if len(runs) == 1 and status:
            hint = OUT_OF_MEMORY if status == -signal.SIGKILL else ""
            raise error_of(first_failure(runs[0].log_folder, 0, status), hint)
        if len(runs) > 1 and (left := [run for run in runs if run.status() == "running"]):
            failure = first_failure(left[0].log_folder, 0, status) if status else Failure(NO_SUMMARY)
            raise StackError(f"a stack of {len(runs)} runs ended early ({failure.text.splitlines()[0]})")

    def _exit_status(self, folders: list[str], meanwhile: Callable[[], object]) -> int:
        with self._lock:
            self._check_signal()
            place = next(each for each in count() if each not in self._running)
            process = ForkServerProcess(target=run_rank, args=(folders, {"RANK": "0", "LOCAL_RANK": str(place)}))
            process.start()
            self._running[place] = process
        try:
            while not wait([process.sentinel], POLL_S):
                meanwhile()
        except BaseException:
            process.kill()
            raise
        finally:
            with self._lock:  # `start` polls all other processes, and an exit status can be read only once
                process.join()
                del self._running[place]
        return process.exitcode or 0

    def _check_signal(self) -> None:
        if self._signal is not None:
            raise InterruptedRunError(self._signal)

    def stop(self, number: int) -> None:
        """Terminate the running simulations after signal `number`, and start no more."""
        with self._lock:
            self._signal = number
            for process in self._running.values():
                process.terminate()
