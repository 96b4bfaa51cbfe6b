"""Starts the two commands. If only the library is installed, it says what they lack."""

import os
import sys
from importlib import import_module
from importlib.util import find_spec

NEEDED = ("hydra", "omegaconf", "pandas", "matplotlib", "rich", "typer")


def lacking(user: str) -> str | None:
    """Return a message if `user`, a command or a function, cannot work in this installation."""
    if not (missing := [name for name in NEEDED if not (sys.modules.get(name) or find_spec(name))]):
        return None
    return (
        f"{user} needs packages that are not installed ({', '.join(missing)}); "
        "run `pip install .` in a clone of distsgd. DistributedOptimizer works without them"
    )


def version() -> str:
    """Return the line of --version. Its module needs none of the runner's packages."""
    return f"distsgd {import_module('distsgd.runner.version').full()}"


def run_experiment() -> None:
    _start("run-experiment", "distsgd.runner.main")


def experiments() -> None:
    _start("experiments", "distsgd.runner.experiments")


def _start(command: str, module: str) -> None:
    if message := lacking(command):
        sys.exit(message)
    if os.environ.get("PYTHONHASHSEED") != "0":  # a user's sets must have one order in all processes and commands
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {"PYTHONHASHSEED": "0"})
    import_module(module).main()
