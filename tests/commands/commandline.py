"""Run `run-experiment` and `experiments` as separate processes, the way a user does.

By default a command is forked from a server that has already imported torch, which saves about three seconds.
"""

import contextlib
import importlib
import json
import multiprocessing
import os
import runpy
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from multiprocessing import forkserver, resource_tracker
from pathlib import Path
from typing import Any

import pytest
from rank_pool import TESTS, serve

from distsgd.runner.launchers import fork_server

BIN = Path(sys.executable).parent
PATIENCE_S = 900  # longer than a test's time limit, which also shows the stacks

SMALL = ("device=cpu", "epochs=2", "model.hidden=[16]")
"""Overrides that make a run short."""


@dataclass
class Done:
    """The exit status and output of a finished command."""

    status: int
    stdout: str
    stderr: str

    @property
    def lines(self) -> list[str]:
        return self.stdout.splitlines()


def environment(**more: str) -> dict[str, str]:
    """Return the environment for a command: it imports this checkout and prints with default width and colours."""
    plain = {key: value for key, value in os.environ.items() if key not in ("COLUMNS", "FORCE_COLOR")}
    return plain | {"PYTHONPATH": f"{TESTS.parent}:{TESTS / 'quick_start'}"} | more


ENTRIES = {
    "run-experiment": "distsgd.runner.main",
    "experiments": "distsgd.runner.experiments",
    "torchrun": "torch.distributed.run",
}


class Command:
    """A forked command, with the same interface as `subprocess.Popen`."""

    def __init__(self, arguments: list[str], cwd: Path, variables: dict[str, str]) -> None:
        serve()
        self.output = tempfile.TemporaryDirectory()
        self.process = multiprocessing.get_context("forkserver").Process(
            target=_become, args=(arguments, str(cwd), variables, self.output.name, usual_path())
        )
        self.process.start()
        assert self.process.pid is not None
        self.pid = self.process.pid
        until(lambda: session(self.pid) or not self.process.is_alive(), "it has a session of its own")

    @property
    def returncode(self) -> int | None:
        return self.process.exitcode

    def communicate(self, timeout: float = PATIENCE_S) -> tuple[str, str]:
        """Wait for the command and its child processes. Return stdout and stderr."""
        self.process.join(timeout)
        if self.process.is_alive():
            raise subprocess.TimeoutExpired(self.process.name, timeout)
        until(lambda: not session(self.pid), "all child processes have exited")
        with self.output as folder:
            return Path(folder, "1").read_text(), Path(folder, "2").read_text()

    def send_signal(self, number: int) -> None:
        os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


@cache
def usual_path() -> list[str]:
    """Return the `sys.path` of a new interpreter, without the script's folder."""
    code = "import sys; print(*sys.path[1:], sep='\\n')"
    return subprocess.check_output([sys.executable, "-c", code], env=environment(), text=True).splitlines()


def _become(arguments: list[str], cwd: str, variables: dict[str, str], output: str, path: list[str]) -> None:
    """Run the command in this newly forked process, as if a terminal had started it."""
    for stream, file in enumerate((os.devnull, f"{output}/1", f"{output}/2")):
        opened = os.open(file, os.O_RDWR | os.O_CREAT | os.O_APPEND)
        os.dup2(opened, stream)
        os.close(opened)
    os.setsid()  # A test may kill the command from here on, so the output files must already exist.
    os.environ.clear()
    os.environ.update(variables)
    os.chdir(cwd)
    sys.argv, sys.path[:] = arguments, [str(BIN), *path]
    for inherited in (forkserver._forkserver, resource_tracker._resource_tracker):
        type(inherited).__init__(inherited)  # forget the test session's servers
    fork_server.can_fork = lambda: True  # torch is imported, but has started no threads
    if (name := Path(arguments[0]).name) == "python":
        sys.argv = arguments[1:]
        runpy.run_path(arguments[1], run_name="__main__")
    else:
        importlib.import_module(ENTRIES[name]).main()


def start(
    *arguments: str, cwd: Path, command: str = "run-experiment", new: bool = False, **more: str
) -> Command | subprocess.Popen[str]:
    """Start a command in a session of its own, as a terminal would; `more` goes into its environment.

    With `new=True`, the real executable starts in a new interpreter. Use that to test imports and start-up.
    """
    typed = [str(BIN / command), *arguments]
    if not new:
        return Command(typed, cwd, environment(**more))
    return subprocess.Popen(
        typed,
        cwd=cwd,
        env=environment(**more),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def finish(process: Command | subprocess.Popen[str]) -> Done:
    """Wait for a command, and check that it leaves no process behind."""
    try:
        stdout, stderr = process.communicate(timeout=PATIENCE_S)
        until(lambda: not session(process.pid), "no process is left")
    finally:
        for pid in session(process.pid):
            with contextlib.suppress(ProcessLookupError):  # it may have been ending
                os.kill(pid, 9)
    assert process.returncode is not None
    return Done(process.returncode, stdout, stderr)


def type_in(*arguments: str, cwd: Path, command: str = "run-experiment", new: bool = False, **more: str) -> Done:
    """Run a command and wait until it exits."""
    return finish(start(*arguments, cwd=cwd, command=command, new=new, **more))


def session(leader: int) -> list[int]:
    """Return the ids of the running processes in the leader's session."""
    living = []
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):  # noqa: PTH208 (polled often; paths are slow)
        with contextlib.suppress(OSError):  # The process has just exited.
            if os.getsid(pid) == leader and Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z":
                living.append(pid)
    return living


def until(true: Callable[[], object], what: str) -> None:
    """Wait until a condition holds; `what` describes it for the failure message."""
    deadline = time.monotonic() + PATIENCE_S
    while not true():
        if time.monotonic() > deadline:
            pytest.fail(f"timed out after {PATIENCE_S} s of waiting until {what}")
        time.sleep(0.02)


def runs(folder: Path) -> list[Path]:
    """Return all run folders under a working directory, oldest first."""
    found = [run for run in folder.glob("results/runs/*/*") if not run.name.startswith(".") and run.is_dir()]
    return sorted((run for run in found if not run.parent.name.startswith(".")), key=lambda run: run.stat().st_ctime)


def the_run(folder: Path) -> Path:
    """Return the only run folder under a working directory."""
    [run] = runs(folder)
    return run


def content(path: Path) -> dict[str, Any]:
    """Return the object in a JSON file."""
    loaded = json.loads(path.read_text())
    assert isinstance(loaded, dict)
    return loaded


def rows(path: Path) -> list[dict[str, Any]]:
    """Return the objects in a .jsonl file."""
    return [json.loads(line) for line in path.read_text().splitlines()]
