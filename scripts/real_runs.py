"""Time several real runs that take turns in one gloo group. The link benchmarks use this.

Other load on a machine lasts for seconds and is larger than the differences to be measured. So all runs stay open and
advance a few iterations per round. They use the same components as `run-experiment`.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import numpy as np
import torch
import torch.distributed as dist
from gloo_processes import run_in_group

from distsgd.algorithms.worker import Algorithm
from distsgd.core.real.driver import iterates
from distsgd.runner.configuration.factories import make_model
from distsgd.runner.data import load
from distsgd.runner.emulation.switch import Hosts
from distsgd.runner.runtimes.probes import Exchanges, Reductions
from distsgd.runner.runtimes.real.processes import ProcessWorker
from distsgd.runner.schema import Config
from distsgd.runner.training.components import assemble
from distsgd.runner.training.recording import Journal, Recorder

SETTLE = 3
"""Iterations at the start of a turn that do not count: the caches still hold another run's data."""


FLOAT_BYTES = 4
EXCHANGE, ALL_REDUCE = "exchange", "all-reduce"
REAL = ("launcher=local", "device=cpu", "backend=gloo", "epochs=100000")


def vector_length(config: Config) -> int:
    """Return the number of the model's parameters."""
    return sum(each.numel() for each in make_model(config, load(config["dataset"])).parameters())


PROBES: dict[str, type[Exchanges] | type[Reductions]] = {"exchange": Exchanges, "all-reduce": Reductions}


@dataclass
class Turn:
    """The duration, waiting time and end time of each iteration of a turn, as arrays (processes, iterations).

    All processes share one clock.
    """

    seconds: np.ndarray
    waits: np.ndarray
    ends: np.ndarray

    @property
    def iteration_s(self) -> float:
        return float(self.seconds.mean())

    @property
    def compute(self) -> np.ndarray:
        """The time without waiting, as an array (processes, iterations)."""
        compute: np.ndarray = self.seconds - self.waits
        return compute

    def operation_s(self, kind: str) -> float:
        """Return a probe's mean communication time, counted from when its last participant arrived."""
        waited = self.ends - self.waits
        posted: np.ndarray = (
            np.maximum(waited, np.roll(waited, 1, axis=0)) if kind == "exchange" else waited.max(axis=0)
        )
        return float(np.maximum(self.ends - posted, 0.0).mean())


class OpenRun:
    """A run that has begun and advances when told to."""

    def __init__(self, worker: ProcessWorker, algorithm: Algorithm, recorder: Recorder | None = None) -> None:
        self.worker, self.recorder, self.steps = worker, recorder, iterates(algorithm.run(worker))

    def turn(self, iterations: int) -> list[tuple[float, float, float]]:
        """Return the duration, waiting time and end time of each iteration."""
        rows = []
        split = self.worker.breakdown
        dist.barrier()
        for _ in range(SETTLE + iterations):
            waited_s, started_s = split.wait_s, time.perf_counter()
            next(self.steps)
            if self.recorder is not None:
                self.recorder.step()
            ended_s = time.perf_counter()
            rows.append((ended_s - started_s, split.wait_s - waited_s, ended_s))
        return rows[SETTLE:]


Round = dict[tuple[str, str, int], Turn]
"""Maps (run name, operation, number) to its measurement."""


def take_turns(
    runs: dict[str, Config],
    probed: dict[str, list[int]],
    *,
    rounds: int,
    turns: int,
    iterations: int,
    hosts: Hosts | None = None,
) -> list[Round]:
    """Start the runs in one group of processes, and let them take turns.

    All `runs` need the same number of processes. Each gets `turns` turns of `iterations` iterations per round. `probed`
    maps run names to the lengths of test vectors, which are exchanged and all-reduced after that run's gradients.
    Without `hosts`, the processes use the loopback interface.

    Each returned round has the keys (name, "run", turn), (name, "exchange", length) and (name, "all-reduce", length).
    """
    [processes] = {config.ranks for config in runs.values()}
    measured = run_in_group(_take_turns, processes, runs, probed, rounds, turns, iterations, hosts=hosts)
    together = []
    for each in zip(*measured, strict=True):  # one round, by process
        values = {key: np.array([own[key] for own in each]) for key in each[0]}  # (processes, iterations, 3)
        together.append({key: Turn(*np.moveaxis(value, 2, 0)) for key, value in values.items()})
    return together


Measured = dict[tuple[str, str, int], list[tuple[float, float, float]]]


def _take_turns(
    configs: dict[str, Config], probed: dict[str, list[int]], rounds: int, turns: int, iterations: int
) -> list[Measured]:
    with _opened(configs) as runs:
        measured = []
        for done in range(rounds):
            now: Measured = {}
            for name, lengths in probed.items():
                for kind, probe in PROBES.items():
                    for length in lengths:
                        probing = OpenRun(runs[name].worker, cast("Algorithm", probe(length)))
                        now[name, kind, length] = probing.turn(max(3, iterations // 3))
            for name, run in runs.items():
                for turn in range(turns):
                    now[name, "run", turn] = run.turn(iterations)
            measured.append(now)
            if dist.get_rank() == 0:
                print(f"  round {done + 1} of {rounds}", flush=True)
        return measured


@contextmanager
def _opened(configs: dict[str, Config]) -> Iterator[dict[str, OpenRun]]:
    runs: dict[str, OpenRun] = {}
    with tempfile.TemporaryDirectory() as folder:
        for name, config in configs.items():
            parts = assemble(config, torch.device("cpu"))
            where = Path(folder, str(len(runs)))
            where.mkdir()
            journal = Journal(where, dist.get_rank())
            recorder = Recorder(journal, config, parts.worker, parts.iterations_per_epoch, "wall")
            parts.clock.restart()
            runs[name] = OpenRun(parts.worker, parts.algorithm, recorder)
        yield runs
        for run in runs.values():
            run.worker.close()
            if run.recorder is not None:
                run.recorder.journal.close()
        dist.barrier()


def probe_lengths(length: int) -> list[int]:
    """Choose the lengths of the test vectors for a model of this size."""
    own = [max(2, length // 2), length, 2 * length]
    return sorted({1, *own, max(1_000_000, *own)})  # tiny messages measure only latency


def messages(rounds: list[Round], name: str) -> dict[str, dict[int, float]]:
    """Return the median seconds of a run's probes, by operation and message size."""
    found: dict[str, dict[int, float]] = {EXCHANGE: {}, ALL_REDUCE: {}}
    for run, kind, length in rounds[0]:
        if run == name and kind in found:
            turns = [each[run, kind, length] for each in rounds]
            found[kind][FLOAT_BYTES * length] = float(np.median([turn.operation_s(kind) for turn in turns]))
    return found
