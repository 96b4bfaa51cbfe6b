"""Run a function on real processes. The processes stay alive and serve the next test too."""

import atexit
import multiprocessing
import os
import pickle
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import timedelta
from multiprocessing import forkserver
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any
from unittest import mock

import garbage
import torch
import torch.distributed as dist
from quick_start import stack_dumps

TESTS = Path(__file__).parent


def serve() -> None:
    """Start the server that ranks and commands are forked from, unless it is already running."""
    multiprocessing.set_forkserver_preload(["preloaded"])
    path = f"{TESTS.parent}:{TESTS}:{TESTS / 'quick_start'}"  # The server ignores our sys.path.
    with mock.patch.dict(os.environ, PYTHONPATH=path):
        forkserver.ensure_running()


class Pool:
    """A fixed number of ranks that run one function after another, each in a new process group."""

    def __init__(self, size: int) -> None:
        serve()
        context = multiprocessing.get_context("forkserver")
        self.pipes, self.processes = [], []
        for rank in range(size):
            ours, theirs = context.Pipe()
            with theirs:
                process = context.Process(target=_work, args=(theirs, rank, size))
                process.start()
            multiprocessing.process._children.discard(process)  # Tests of data loaders count `active_children()`.
            self.pipes.append(ours)
            self.processes.append(process)
        atexit.register(self.close)

    def is_alive(self) -> bool:
        return all(process.is_alive() for process in self.processes)

    def run(self, function: Callable[..., Any], arguments: tuple[Any, ...]) -> list[Any]:
        """Return each rank's result. Close the pool if a rank fails or leaves a thread or a process running."""
        call, replies = pickle.dumps((function, arguments)), {}
        with tempfile.TemporaryDirectory() as folder:
            try:
                for pipe in self.pipes:
                    pipe.send((sys.path, Path.cwd(), folder, call))
                while busy := {pipe: rank for rank, pipe in enumerate(self.pipes) if rank not in replies}:
                    for pipe in wait(busy):
                        replies[busy[pipe]] = self._reply(busy[pipe])
            finally:
                if [*replies.values()] != ["clean"] * len(self.pipes):
                    self.close()
            return [torch.load(f"{folder}/{rank}.pt", weights_only=True) for rank in sorted(replies)]

    def _stacks(self) -> str:
        """Return where each thread of each rank is, and the replies that nobody has read."""
        living = {rank: process.pid for rank, process in enumerate(self.processes) if process.is_alive()}
        texts = [f"rank {rank}: {stack_dumps.ask(pid)}" for rank, pid in living.items()]
        for pipe in wait(self.pipes, 0):
            with suppress(EOFError, ConnectionError):
                texts.append(f"rank {self.pipes.index(pipe)} replied: {pipe.recv()}")
        return "\n".join(texts)

    def _reply(self, rank: int) -> str:
        try:
            reply = self.pipes[rank].recv()
        except EOFError, ConnectionError:
            self.processes[rank].join()
            reply = f"exit status {self.processes[rank].exitcode}"
        assert reply in ("clean", "dirty"), f"rank {rank} failed: {reply}\n{self._stacks()}"
        return reply

    def close(self) -> None:
        atexit.unregister(self.close)
        for process in self.processes:
            process.kill()
        for process, pipe in zip(self.processes, self.pipes, strict=True):
            process.join()
            pipe.close()


def _work(pipe: Connection, rank: int, size: int) -> None:
    """Serve calls as one rank. Reply "clean", "dirty" (something is still running), or with a traceback."""
    while True:
        try:
            sys.path[:], cwd, folder, call = pipe.recv()
        except EOFError:
            return
        try:
            os.chdir(cwd)
            with mock.patch.dict(os.environ), torch.random.fork_rng(devices=[]):
                _call_in_group(call, rank, size, folder)
        except BaseException:
            pipe.send(traceback.format_exc())
            continue
        for thread in threading.enumerate():
            if thread.name == "links":  # it ends a moment after its connection was closed
                thread.join(3)
        if threading.active_count() > 1 or multiprocessing.active_children():
            pipe.send("dirty")
        else:
            garbage.collect()  # closes the sockets of the old process groups
            pipe.send("clean")


def _call_in_group(call: bytes, rank: int, size: int, folder: str) -> None:
    function, arguments = pickle.loads(call)
    torch.set_num_threads(1)
    dist.init_process_group(
        "gloo", init_method=f"file://{folder}/store", rank=rank, world_size=size, timeout=timedelta(seconds=60)
    )
    dist.barrier()  # Otherwise a quick rank could leave while another is still connecting to it.
    torch.save(function(*arguments), f"{folder}/{rank}.pt")
    dist.destroy_process_group()


# There is one pool per size, because all ranks of a group must have run the same cases: they number their runs.
_pools: dict[int, Pool] = {}


def run_processes(function: Callable[..., Any], size: int, *arguments: Any, fresh: bool = False) -> list[Any]:
    """Call `function(*arguments)` on `size` processes of one gloo group, and return the results by rank.

    The function must be importable (no lambda) and return only tensors and plain containers. Pass `fresh=True` if it
    changes its process for good, for example by patching a class. It then gets processes of its own.
    """
    if fresh:
        with closing(Pool(size)) as pool:
            return pool.run(function, arguments)
    if size not in _pools or not _pools[size].is_alive():
        _pools[size] = Pool(size)
    return _pools[size].run(function, arguments)
