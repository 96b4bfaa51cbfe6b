"""Starts a run's workers on emulated hosts, kills and restarts them, and takes the time."""

import math
import multiprocessing
import os
import tempfile
import time
from contextlib import closing
from itertools import cycle
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, NamedTuple

import torch

from contest.rules import DDP, DOWN_S, KILL_EVERY_S, POWER_SGD, WORKERS, Run, link_factor
from contest.training import train
from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation.switch import Hosts, connected
from distsgd.runner.machine.memory import keep_freed_memory

FORK = multiprocessing.get_context("fork")  # so that no worker spends time on imports


class Result(NamedTuple):
    """A run that was stopped has an infinite loss."""

    loss: float
    seconds: float
    steps_done: int
    kills: int
    choice: dict[str, Any] | None = None


class Workers:
    """Each worker has its own host and folder."""

    def __init__(self, run: Run, hosts: Hosts, folder: Path) -> None:
        self.run, self.hosts, self.folder = run, hosts, folder
        self.living: dict[int, BaseProcess] = {}
        self.steps = FORK.RawArray("i", WORKERS)
        self.end, self._tell_end = FORK.Pipe(duplex=False)

    def start_missing(self) -> None:
        for rank in {*range(self.run.entry.workers)} - {*self.living}:
            (self.folder / str(rank)).mkdir(exist_ok=True)
            self.living[rank] = FORK.Process(target=self._work, args=(rank,))
            self.living[rank].start()

    def _work(self, rank: int) -> None:
        self.hosts.enter(rank)
        os.chdir(self.folder / str(rank))
        os.dup2(os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND), 2)
        keep_freed_memory()
        torch.set_num_threads(1)
        end = train(self.run, rank, lambda step: self.steps.__setitem__(rank, step + 1))
        if rank == 0:
            self._tell_end.send(end)

    def kill(self, *ranks: int) -> None:
        for process in map(self.living.pop, ranks):
            process.kill()
            process.join()

    def check(self) -> None:
        for rank, process in self.living.items():
            if (process.exitcode and self.steps[0] < self.run.steps) or (rank == 0 and process.exitcode):
                raise RuntimeError(f"worker {rank} of {self.run} failed:\n{(self.folder / f'{rank}/log').read_text()}")

    def close(self) -> None:
        self.kill(*self.living)


def is_hopeless(share_done: float, seconds: float, limit_s: float) -> bool:
    """Return whether the time is over, or a quarter of it shows that the run needs half as much again."""
    return seconds > limit_s or (seconds > limit_s / 4 and seconds > 1.5 * share_done * limit_s)


def result_of(run: Run, limit_s: float = math.inf) -> Result:
    """The time includes the start, the first exchange of weights and the last."""
    link = Link(0.0, run.links.bandwidth * link_factor(run.entry.choice.rank) if run.links else 1e9)
    with (
        connected(WORKERS, link, {}, range(WORKERS)) as hosts,
        tempfile.TemporaryDirectory() as folder,
        closing(Workers(run, hosts, Path(folder))) as workers,
    ):
        start_s, kills, victims = time.monotonic(), 0, cycle(range(1, WORKERS))
        workers.start_missing()
        while not workers.end.poll(0.05):
            workers.check()
            seconds, done = time.monotonic() - start_s, workers.steps[0]
            if is_hopeless(done / run.steps, seconds, limit_s) and done < run.steps:
                return Result(math.inf, round(seconds, 2), done, kills)
            if run.kills and seconds > (kills + 0.5) * KILL_EVERY_S and done < run.steps:
                workers.kill(*(workers.living if run.entry.contestant in (DDP, POWER_SGD) else [next(victims)]))
                kills += 1
            elif seconds > (kills - 0.5) * KILL_EVERY_S + DOWN_S:
                workers.start_missing()
        end = workers.end.recv()
    return Result(round(end.loss, 5), round(end.time_s - start_s, 2), run.steps, kills, end.choice)
