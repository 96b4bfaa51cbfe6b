"""Imported by the fork server only: it imports the ranks' libraries, unless that would call CUDA.

After any call of CUDA, even `torch.cuda.is_available()`, no fork can use a GPU. Libraries import whatever is installed,
so nobody knows in advance. Thus a copy of the server tries the imports, and serves in its place if they were harmless.
"""

import atexit
import contextlib
import gc
import importlib
import os
import sys
from collections.abc import Sequence

from distsgd.runner.launchers.fork_server import LIBRARIES, PRELOAD
from distsgd.runner.machine.forking import has_called_cuda
from distsgd.runner.machine.memory import kept_until_exit

SPOILED = 75  # the exit status of a copy that must not serve


def _import_in_copy(modules: Sequence[str]) -> bool:
    """Return True in the process that has the modules, or False here if they call CUDA."""
    if all(name in sys.modules for name in modules):
        return True
    if copy := os.fork():
        if (status := os.waitstatus_to_exitcode(os.waitpid(copy, 0)[1])) == SPOILED:
            return False
        os._exit(int(status != 0))
    with kept_until_exit():  # the ranks' garbage collectors skip the objects that they share
        for name in modules:
            with contextlib.suppress(ImportError):  # a rank that needs it reports the error
                importlib.import_module(name)
    if has_called_cuda():
        os._exit(SPOILED)
    atexit.register(gc.unfreeze)  # otherwise Triton, which torchvision imports, reports its objects as leaks
    return True


if LIBRARIES in os.environ and not _import_in_copy([PRELOAD, *os.environ.pop(LIBRARIES).split()]):
    _import_in_copy([PRELOAD])
