"""Imported by the fork server only: a process ends silently if its launcher was stopped while it was starting.

Multiprocessing calls `sys.excepthook` for errors before a process reaches its target, not for those of the target.
"""

import pickle
import sys
from types import TracebackType


def _report(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    lost_semaphore = isinstance(error, FileNotFoundError) and error.filename is None
    cut_short = isinstance(error, EOFError | pickle.UnpicklingError)
    if not (lost_semaphore or cut_short):
        sys.__excepthook__(kind, error, trace)


sys.excepthook = _report
