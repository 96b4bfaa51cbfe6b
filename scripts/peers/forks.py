"""Runs functions in forks of this process, which has already imported everything."""

import multiprocessing
import os
import time
import traceback
from collections.abc import Callable
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, Self

from distsgd.runner.machine.lifeline import die_with_parent
from peers.resident import sizes

RESERVE_BYTES, TIMEOUT_S = 1 << 30, 600


class FailedError(Exception):
    """A process has failed or taken too long."""


class TooLargeError(Exception):
    """The processes were stopped before the machine ran out of memory."""


class Forks:
    """A process stays alive after its result, because others may still need it. The `with` block ends all of them."""

    def __init__(self) -> None:
        self._processes: dict[Connection, BaseProcess] = {}
        self._results: dict[Connection, Any] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(*self._processes)

    def start(self, function: Callable[..., Any], *arguments: Any) -> Connection:
        context = multiprocessing.get_context("fork")
        here, there = context.Pipe(duplex=False)
        self._processes[here] = process = context.Process(target=_serve, args=(there, function, arguments))
        process.start()
        there.close()
        return here

    def kill(self, *forks: Connection) -> None:
        for fork in forks:
            self._processes[fork].kill()
        for fork in forks:
            self._processes.pop(fork).join()
            fork.close()

    def result(self, fork: Connection) -> Any:
        """Wait for one result. Raise an error if any process fails meanwhile."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while fork not in self._results:
            if sizes("/proc/meminfo")["MemAvailable"] < RESERVE_BYTES:
                raise TooLargeError
            if time.monotonic() > deadline_s:
                raise FailedError(f"no result after {TIMEOUT_S} s")
            for each in self._processes:
                if each not in self._results and each.poll():
                    self._results[each] = _received(each)
            wait([each for each in self._processes if each not in self._results], timeout=0.05)
        return self._results[fork]


def _received(pipe: Connection) -> Any:
    try:
        result = pipe.recv()
    except EOFError:
        raise FailedError("a process was killed") from None
    if isinstance(result, FailedError):
        raise result
    return result


def _serve(pipe: Connection, function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
    die_with_parent()
    Path("/proc/self/oom_score_adj").write_text("1000")  # if memory runs out after all, spare other programs
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    try:
        pipe.send(function(*arguments))
    except Exception as error:
        traceback.print_exc()
        pipe.send(FailedError(f"{type(error).__name__}: {error}".splitlines()[0]))
    time.sleep(TIMEOUT_S)
