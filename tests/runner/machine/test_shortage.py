"""Too little memory or disk space ends a command in one line."""

import errno
import sys

import numpy as np
import pytest
import torch

from distsgd.runner import experiments, main
from distsgd.runner.errors import UnwritableError
from distsgd.runner.machine import terminal, variables


def raising(error):
    def fail():
        raise error

    return fail


SHORTAGES = {
    "torch": (lambda: torch.empty(2**60, dtype=torch.uint8), "out of memory"),
    "numpy": (lambda: np.empty(2**60, np.uint8), "out of memory"),
    "gpu": (raising(torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 2 GiB. GPU 0 has")), "2 GiB)"),
    "disk": (raising(OSError(errno.ENOSPC, "No space left on device", "a.png")), "a.png"),
    "report": (raising(UnwritableError(errno.EFBIG, "File too large", "a.png")), "a.png"),
}


@pytest.fixture(params=[(main, "_main"), (experiments, "app")], ids=["run-experiment", "experiments"])
def command(request, monkeypatch):
    module, inner = request.param
    monkeypatch.setattr(terminal, "show_everything", lambda: None)
    monkeypatch.setattr(variables, "settle", lambda: None)
    monkeypatch.setattr(sys, "argv", ["command"])

    def run(fail):
        monkeypatch.setattr(module, inner, lambda *_: fail())
        module.main()

    return run


@pytest.mark.parametrize("name", SHORTAGES)
def test_a_shortage_is_one_line(command, name):
    fail, expected = SHORTAGES[name]
    with pytest.raises(SystemExit) as ended:
        command(fail)
    [line] = ended.value.code.splitlines()
    assert expected in line


def test_another_error_keeps_its_traceback(command):
    with pytest.raises(ZeroDivisionError):
        command(lambda: 1 / 0)
