"""Starts the commands of one run, watches them, and leaves none behind."""

import contextlib
import shlex
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import psutil


class RunError(Exception):
    """A command that failed or took too long."""


class Processes(contextlib.ExitStack):
    """Commands with one time limit. Each runs in its own FOLDER, and writes to FOLDER.log."""

    def __init__(self, limit_s: float) -> None:
        super().__init__()
        self.limit_s = limit_s
        self.deadline_s = time.monotonic() + limit_s
        self.by_name: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, words: list[str], folder: Path, variables: dict[str, str]) -> None:
        with folder.with_suffix(".log").open("w") as log:
            print(shlex.join(words), file=log, flush=True)
            process = subprocess.Popen(
                words, cwd=folder, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.by_name[folder.name] = process
        self.callback(_kill, process)

    def wait(self, until: Callable[[], bool] = lambda: False) -> None:
        """Return when all have ended, or when `until` holds."""
        while not until():
            codes = {name: process.poll() for name, process in self.by_name.items()}
            for name, code in codes.items():
                if code:
                    raise RunError(f"{name} exited with {code}")
            if None not in codes.values():
                return
            if time.monotonic() > self.deadline_s:
                raise RunError(f"no end after {self.limit_s:g} s")
            time.sleep(0.1)


def _kill(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        children = psutil.Process(process.pid).children(recursive=True)
        process.kill()
        for child in children:
            with contextlib.suppress(psutil.Error):
                child.kill()
        process.wait()
