"""Starts and ends a run's trackers. Each has its own process, so a run survives one that crashes or hangs."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from multiprocessing.connection import wait
from pathlib import Path

from distsgd.runner.runs.files import read_json, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.schema import Config

START_S, END_S = 30.0, 300.0  # the longest waits for a tracker


@contextlib.contextmanager
def tracked(config: Config, folder: Path) -> Iterator[None]:
    """Copy the run's records to its trackers during the block. A resumed run must truncate its records first."""
    with contextlib.ExitStack() as stack:
        for name in config.trackers:
            stack.enter_context(tracked_by(name, folder, config.launcher.get("timeout_s", END_S)))
        yield


@contextlib.contextmanager
def tracked_by(name: str, folder: Path, timeout_s: float = END_S) -> Iterator[None]:
    """Run one tracker during the block. Record how it ended, and raise none of its errors."""
    log = RunFolder(folder).log_folder / f"{name}.log"
    try:
        process = _start(name, folder, log)
    except OSError as error:
        _record(name, folder, f"could not start ({error})")
        process = None
    if process is None:
        yield
        return
    assert process.stdin is not None
    assert process.stdout is not None
    with process.stdin, process.stdout:  # a run that fails or halts does not wait: the tracker ends by itself
        # Its imports should not slow down the first steps, but the other ranks must not time out.
        wait([process.stdout.fileno()], min(START_S, timeout_s / 4))
        yield
        try:
            process.communicate(b"\n", min(END_S, timeout_s))  # closing is not enough: data loaders inherit the pipe
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            _record(name, folder, f"did not finish in time (see {log})")
        else:
            _record(name, folder, f"failed (see {log})" if process.returncode else None)


def catch_up(config: Config, folder: Path) -> list[str]:
    """Copy a finished run to each tracker that has no complete copy. Return the trackers that got one."""
    missing = [name for name in config.trackers if _problem(name, folder)]
    for name in missing:
        with tracked_by(name, folder):
            pass
    return [name for name in missing if not _problem(name, folder)]


def problems(config: Config, folder: Path) -> list[str]:
    """Return a sentence for each tracker that has no complete copy of a finished run."""
    return [f"{name} {problem}" for name in config.trackers if (problem := _problem(name, folder))]


def _start(name: str, folder: Path, log: Path) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-P", "-m", "distsgd.runner.runs.tracker_process", name, str(folder.absolute())]
    variables = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    log.parent.mkdir(exist_ok=True)
    with log.open("ab") as output:
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=output, env=variables)


def _record(name: str, folder: Path, problem: str | None) -> None:
    with contextlib.suppress(OSError):
        if problem:
            print(f"warning: {name} {problem}", file=sys.stderr)
        write_json(RunFolder(folder).tracker_file(name), {"problem": problem})


def _problem(name: str, folder: Path) -> str | None:
    return (read_json(RunFolder(folder).tracker_file(name)) or {"problem": "has no copy"}).get("problem")
