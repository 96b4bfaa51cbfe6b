"""Starts the workers of a run with `failures.collective=continue`, and starts those again that die."""

import contextlib
import multiprocessing
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Sequence
from multiprocessing import util
from multiprocessing.connection import wait
from multiprocessing.process import BaseProcess
from pathlib import Path
from tempfile import TemporaryDirectory

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.emulation.switch import Hosts
from distsgd.runner.errors import InterruptedRunError
from distsgd.runner.launchers import fork_server
from distsgd.runner.launchers.failures import causes, error_of, first_failure, reports
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.meeting import team_of

POLL_S = 0.1
LAST_WORDS_S = 2.0  # how long a process may take to exit once the run has finished, or its connections have closed
MOST_ERRORS = 3  # after this many exceptions, a worker is given up
MOST_DEATHS = 8  # without progress in between, as when a worker always runs out of memory
HALTED = 75  # the exit code of a worker that has left after a signal


class Processes:
    """The processes of one start of a worker. They fail together."""

    def __init__(self, run: RunFolder) -> None:
        self.run, self.started, self.is_told = run, time.time(), False
        self.by_rank: dict[int, BaseProcess] = {}
        self.scratch = TemporaryDirectory(prefix="distsgd-", dir=util.get_temp_dir())

    def start(self, ranks: range, first_gpu: int, hosts: Hosts | None, stops: Sequence[int]) -> None:
        store = {"DISTSGD_WORKER_STORE": f"{self.scratch.name}/store"} if len(ranks) > 1 else {}
        for gpu, rank in enumerate(ranks, first_gpu):
            arguments = str(self.run.path), {"RANK": str(rank), "LOCAL_RANK": str(gpu), **store}, hosts, stops
            process = multiprocessing.get_context("forkserver").Process(target=_worker, args=arguments)
            process.start()
            self.by_rank[rank] = process

    def living(self) -> list[BaseProcess]:
        return [process for process in self.by_rank.values() if process.is_alive()]

    def tell(self, number: int) -> None:
        """Send a signal to all processes, once."""
        for process in () if self.is_told else self.living():
            os.kill(process.pid or 0, number)
        self.is_told = True

    def end(self) -> tuple[int, int] | None:
        """Return the rank and exit code of the process that has ended the worker, or None while the worker lives.

        A process that has only lost its connection to another one is not the cause, even if it exits first.
        """
        codes = {rank: code for rank, process in self.by_rank.items() if (code := process.exitcode) is not None}
        if not codes:
            return None
        found = [report for report in reports(self.run.log_folder, self.started) if report["rank"] in self.by_rank]
        lost = {report["rank"] for report in found if not causes([report]) and codes.get(report["rank"]) == 1}
        if failed := [rank for rank in codes if rank not in lost and codes[rank] != HALTED]:
            return min(((rank, codes[rank]) for rank in failed), key=lambda each: each[1])  # signals come first
        if len(codes) < len(self.by_rank) and not (lost and time.time() > found[0]["time"] + LAST_WORDS_S):
            return None
        return (min(codes), HALTED) if HALTED in codes.values() else ((causes(found) or found)[0]["rank"], 1)

    def kill(self) -> None:
        for process in self.living():
            process.kill()
        for process in self.by_rank.values():
            process.join()
        self.scratch.cleanup()


def supervise(
    folder: Path,
    ranks: Sequence[int],
    hosts: Hosts | None = None,
    stops: Sequence[int] = (signal.SIGUSR2,),
    must_stop: Callable[[], int | None] = lambda: None,
    first_gpu: int = 0,
    needs_all: bool = False,
) -> bool:
    """Keep these workers running. Return True once the run has finished, and False if all of them left after a signal.

    Workers leave after one of the signals in `stops`. Once `must_stop` returns a signal, they are sent that signal.
    A worker that keeps failing is given up. That is an error if it was the last one here, or if nobody trains on.
    With `needs_all`, any failure is an error. No process is left when this returns or raises.
    """
    run, errors = RunFolder(folder.resolve()), Counter[int]()
    rendezvous, size = team_of(run.path, config := run.config()), config.gpus_per_worker
    workers: dict[int, Processes] = {}
    deaths = dict.fromkeys(ranks, (0, 0))  # the furthest step at which it has died, and its deaths since

    def start(worker: int) -> None:
        workers[worker], first = Processes(run), worker * size
        workers[worker].start(range(first, first + size), first_gpu + ranks.index(worker) * size, hosts, stops)

    try:
        for worker in ranks:
            start(worker)
        while workers and not run.summary_file.exists():
            wait([process.sentinel for each in workers.values() for process in each.living()], POLL_S)
            for worker, processes in [*workers.items()]:
                if number := must_stop():
                    processes.tell(number)
                if (end := processes.end()) is None or run.summary_file.exists():
                    continue
                workers.pop(worker).kill()
                (rank, code), (furthest, count) = end, deaths[worker]
                step = 0
                with contextlib.suppress(OSError):
                    step = rendezvous.record(worker).get("step", 0)
                rendezvous.withdraw(worker)
                deaths[worker] = (step, 0) if step > furthest else (furthest, count + 1)
                if code == -signal.SIGINT:
                    raise InterruptedRunError(signal.SIGINT)
                errors[worker] += code > 0 and code != HALTED
                keeps_dying = code < 0 and deaths[worker][1] >= MOST_DEATHS
                has_raised = code > 0 and code != HALTED
                is_hopeless = has_raised and (errors[worker] >= MOST_ERRORS or not may_train_on(rendezvous))
                if keeps_dying or is_hopeless or (needs_all and code != HALTED):
                    hint = f"\nit died {MOST_DEATHS} times in a row" * keeps_dying
                    error = error_of(
                        first_failure(run.log_folder, rank, code, None if needs_all else processes.by_rank), hint
                    )
                    if needs_all or not workers or not may_train_on(rendezvous):
                        raise error
                    print(given_up(worker, error), flush=True)
                elif code != HALTED and not must_stop():
                    start(worker)
        deadline_s = time.monotonic() + LAST_WORDS_S
        for process in [process for each in workers.values() for process in each.living()]:
            process.join(max(0.0, deadline_s - time.monotonic()))
    finally:
        for worker, processes in workers.items():
            processes.kill()
            rendezvous.withdraw(worker)
        rendezvous.store.close()
    return run.summary_file.exists()


def may_train_on(rendezvous: Rendezvous) -> bool:
    """Return whether any worker takes part. While the meeting place is away, one may."""
    try:
        return bool(rendezvous.newest().members) and rendezvous.is_alive()
    except OSError:
        return True


def given_up(worker: int, error: Exception) -> str:
    return f"WORKER {worker} IS GIVEN UP, because it keeps failing. The others train on without it.\n{error}"


def _worker(folder: str, variables: dict[str, str], hosts: Hosts | None, stops: Sequence[int]) -> None:
    if fork_server.run_rank([folder], variables, hosts, stops=stops):
        os._exit(HALTED)
