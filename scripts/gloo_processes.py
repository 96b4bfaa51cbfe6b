"""Run a function in every process of a gloo group, locally or on emulated hosts."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import tempfile
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from multiprocessing.connection import Connection
from typing import Any, TypeVar

import torch
import torch.distributed as dist

from distsgd.runner.emulation.cabling import CABLE
from distsgd.runner.emulation.switch import Hosts
from distsgd.runner.machine.lifeline import die_with_parent
from distsgd.runner.machine.memory import keep_freed_memory

T = TypeVar("T")
TIMEOUT_S = 300


def run_in_group(
    function: Callable[..., T], processes: int, *arguments: Any, hosts: Hosts | None = None, forks: bool = False
) -> list[T]:
    """Return the result of function(*arguments) for each rank.

    The function must be importable. Without `hosts`, the processes use the loopback interface. If one process fails,
    all are stopped and a RuntimeError is raised. If it `forks`, the processes inherit this one's imports and data.
    """
    multiprocessing.set_forkserver_preload(["distsgd.runner.launchers.preload"])
    context = multiprocessing.get_context("fork") if forks else multiprocessing.get_context("forkserver")
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        pipes = []
        for rank in range(processes):
            here, there = context.Pipe(duplex=False)
            process = context.Process(
                target=_process, args=(there, folder, rank, processes, hosts, function, arguments)
            )
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)  # harmless if it has already ended
            there.close()
            pipes.append(here)
        results = [_received(pipe) for pipe in pipes]
    failures = [result for result in results if isinstance(result, _Failure)]
    if failures:  # after a failure, the others report broken connections
        raise RuntimeError(min(failures, key=lambda failure: failure.time_s).traceback)
    return results


@dataclass
class _Failure:
    time_s: float
    traceback: str


def _received(pipe: Connection) -> Any:
    try:
        return pipe.recv()
    except EOFError:
        return _Failure(0.0, "a process has ended without a word; was it killed?")


def _process(
    pipe: Connection,
    folder: str,
    rank: int,
    processes: int,
    hosts: Hosts | None,
    function: Callable[..., Any],
    arguments: tuple[Any, ...],
) -> None:
    try:
        if hosts is not None:
            hosts.enter(rank)
        die_with_parent()
        keep_freed_memory()
        os.environ["GLOO_SOCKET_IFNAME"] = "lo" if hosts is None else CABLE
        torch.set_num_threads(1)
        dist.init_process_group(
            "gloo",
            init_method=f"file://{folder}/store",
            rank=rank,
            world_size=processes,
            timeout=timedelta(seconds=TIMEOUT_S),
        )
        result = function(*arguments)
        dist.destroy_process_group()
        pipe.send(result)
    except BaseException:
        pipe.send(_Failure(time.time(), traceback.format_exc()))
