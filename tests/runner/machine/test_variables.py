"""Environment variables that would crash a run are removed, or named in the error."""

import os
import subprocess
import sys

import pytest
from refusals import refused

from distsgd.runner.machine import variables


def test_what_says_nothing_to_a_run_goes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MPLBACKEND", "module://ipykernel.pylab.backend_inline")
    monkeypatch.setenv("LOGLEVEL", "debug")  # torch wants DEBUG
    variables.settle()
    assert not {"MPLBACKEND", "LOGLEVEL"} & {*os.environ}
    monkeypatch.setenv("LOGLEVEL", "DEBUG")
    variables.settle()
    assert os.environ["LOGLEVEL"] == "DEBUG"
    monkeypatch.delenv("LOGLEVEL")
    variables.settle()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["TORCH_LOGS", "TORCH_DISTRIBUTED_DEBUG"])
def test_what_torch_does_not_load_with_is_named(name: str) -> None:
    code = (
        "from distsgd.runner import errors\nfrom distsgd.runner.machine import variables\n"
        "try:\n    variables.check_torch()\n"
        "except errors.ConfigError as error:\n    print(error)"
    )
    environment = os.environ | {name: "nonsense"}
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=True)
    [line] = done.stdout.splitlines()
    assert line.startswith(f"{name}=nonsense: torch does not load with this value (")
    assert line.endswith(f"); unset {name}")


def test_torch_is_loaded_early_only_where_it_may_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "torch", None)  # importing it fails
    monkeypatch.setitem(sys.modules, "torch.distributed", None)
    variables.check_torch()
    monkeypatch.setenv("TORCH_LOGS", "recompiles")
    with refused("TORCH_LOGS", "recompiles", mentions="torch"):
        variables.check_torch()
    monkeypatch.setenv("TORCH_DISTRIBUTED_DEBUG", "nonsense")
    with refused("TORCH_LOGS", "recompiles", mentions="TORCH_DISTRIBUTED_DEBUG=nonsense"):
        variables.check_torch()
