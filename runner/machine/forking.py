"""Calls a function in a copy of this process, so that nothing which it changes remains."""

import multiprocessing
import os
import sys
import warnings
from collections.abc import Callable

from distsgd.runner.machine.lifeline import die_with_parent


class NoResultError(Exception):
    """The copy has ended without a result. `status` is its exit status, or minus the number of a signal."""

    def __init__(self, status: int) -> None:
        self.status = status


def has_called_cuda() -> bool:
    """Return whether the forks of this process could not use a GPU. Torch tells that only to a fork."""
    if (torch := sys.modules.get("torch")) is None:
        return False
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        if not (copy := os.fork()):
            os._exit(int(torch.cuda._is_in_bad_fork()))
    return os.waitpid(copy, 0)[1] != 0


def in_fork[T](function: Callable[[], T], timeout_s: float | None = None) -> T:
    """Return the function's result, which must be picklable. A copy has no threads, and cannot use a started GPU."""
    context = multiprocessing.get_context("fork")
    results, sending = context.Pipe(duplex=False)

    def call() -> None:
        die_with_parent()
        sending.send(function())

    process = context.Process(target=call)
    with results:
        with sending, warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            process.start()
        try:
            if not results.poll(timeout_s):
                process.kill()
            result: T = results.recv()
        except EOFError:
            process.join()
            raise NoResultError(process.exitcode or 1) from None
        except BaseException:
            process.kill()
            raise
    process.join()
    return result
