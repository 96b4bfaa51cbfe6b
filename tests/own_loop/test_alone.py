"""The library works with torch, numpy and PyYAML alone, and leaves the user's process as it was."""

import subprocess
import sys

import pytest

ABSENT = "hydra omegaconf pandas matplotlib torchvision submitit scipy rich typer pyroute2 distsgd.runner"
WITHOUT = f"import sys; sys.modules.update(dict.fromkeys({ABSENT.split()}))\n"


def python(code, folder):
    return subprocess.run([sys.executable, "-c", WITHOUT + code], cwd=folder, capture_output=True, text=True)


@pytest.mark.parametrize("command", ["run-experiment", "experiments"])
def test_a_command_says_what_to_install(command, tmp_path):
    done = python(f"from distsgd import entry_points; entry_points.{command.replace('-', '_')}()", tmp_path)
    [line] = done.stderr.splitlines()
    assert done.returncode == 1
    assert line.startswith(command)
    assert all(fact in line for fact in ("hydra", "pandas", "pip install ."))


@pytest.mark.parametrize("name", ["run", "simulate", "runs", "Run"])
def test_a_function_says_what_to_install(name, tmp_path):
    errors = python(f"from distsgd import {name}", tmp_path).stderr
    assert errors.count("Traceback") == 1
    assert errors.splitlines()[-1].startswith(f"ImportError: distsgd.{name} needs")
    assert "pip install ." in errors
