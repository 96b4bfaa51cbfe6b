"""Starts the workers of a run with `failures.collective=continue`, and starts those again that die."""

import multiprocessing
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Sequence
from multiprocessing.connection import wait
from multiprocessing.process import BaseProcess
from pathlib import Path

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.emulation.switch import Hosts
from distsgd.runner.errors import InterruptedRunError
from distsgd.runner.launchers import fork_server
from distsgd.runner.launchers.failures import error_of, first_failure
from distsgd.runner.runs.folder import RunFolder

POLL_S = 0.1
LAST_WORDS_S = 2.0  # how long workers may take to exit once the run has finished
MOST_ERRORS = 3  # after this many exceptions on one rank, it is the code that fails and not the machine
MOST_DEATHS = 8  # without progress in between, as when a worker always runs out of memory
HALTED = 75  # the exit code of a worker that has left after a signal


def supervise(
    folder: Path,
    ranks: Sequence[int],
    hosts: Hosts | None = None,
    stops: Sequence[int] = (signal.SIGUSR2,),
    must_stop: Callable[[], int | None] = lambda: None,
    first_gpu: int = 0,
) -> bool:
    """Keep these workers running. Return True once the run has finished, and False if all of them left after a signal.

    Workers leave after one of the signals in `stops`. Once `must_stop` returns a signal, they are sent that signal.
    No process is left when this returns or raises.
    """
    run, errors, told = RunFolder(folder.resolve()), Counter[int](), set[int | None]()

    def start(rank: int) -> BaseProcess:
        arguments = str(run.path), rank, first_gpu + ranks.index(rank), hosts, stops
        process = multiprocessing.get_context("forkserver").Process(target=_worker, args=arguments)
        process.start()
        return process

    workers: dict[int, BaseProcess] = {}
    deaths = dict.fromkeys(ranks, (0, 0))  # the furthest step at which it has died, and its deaths since
    try:
        for rank in ranks:
            workers[rank] = start(rank)
        while workers and not run.summary_file.exists():
            wait([process.sentinel for process in workers.values()], POLL_S)
            for rank, process in [*workers.items()]:
                if (number := must_stop()) and process.pid not in told and process.is_alive():
                    told.add(process.pid)
                    os.kill(process.pid or 0, number)
                if (code := process.exitcode) is None or run.summary_file.exists():
                    continue
                step = Rendezvous(run.path).record(rank).get("step", 0)
                Rendezvous(run.path).withdraw(rank)
                deaths[rank] = (step, 0) if step > deaths[rank][0] else (deaths[rank][0], deaths[rank][1] + 1)
                if code < 0 and deaths[rank][1] >= MOST_DEATHS:
                    raise error_of(first_failure(run.log_folder, rank, code), f"\nit died {MOST_DEATHS} times in a row")
                if code == -signal.SIGINT:
                    raise InterruptedRunError(signal.SIGINT)
                errors[rank] += code > 0 and code != HALTED
                if errors[rank] >= MOST_ERRORS or (errors[rank] and code > 0 and not Rendezvous(run.path).present()):
                    raise error_of(first_failure(run.log_folder, rank, code))
                if code == HALTED or must_stop():
                    del workers[rank]
                else:
                    workers[rank] = start(rank)
        deadline_s = time.monotonic() + LAST_WORDS_S
        for process in workers.values():
            process.join(max(0.0, deadline_s - time.monotonic()))
    finally:
        for rank, process in workers.items():
            process.kill()
            process.join()
            Rendezvous(run.path).withdraw(rank)
    return run.summary_file.exists()


def _worker(folder: str, rank: int, local_rank: int, hosts: Hosts | None, stops: Sequence[int]) -> None:
    fork_server.accept_ctrl_c()
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(local_rank))
    if hosts is not None:
        hosts.enter(rank)
    from distsgd.runner.training.process import main_rank

    if main_rank(folder, stops) is not None:
        os._exit(HALTED)
