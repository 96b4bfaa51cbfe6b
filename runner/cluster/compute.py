"""The time per gradient: constant, random or replayed from a run. It depends only on (seed, rank, step)."""

import hashlib
import json
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from distsgd.core.seeds import stream_seed
from distsgd.runner.cluster.checks import FRACTION, NON_NEGATIVE, ONE_OR_MORE, SECONDS, check_numbers, is_number
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.runs.files import read_rows

BLOCK = 256  # random times are drawn for this many steps at once
Trace = list[list[float]]  # the seconds of each gradient, for each recorded worker
KEY, TRACE = "cluster.compute", "cluster.compute.trace"


@dataclass
class Compute:
    """The time of one forward and backward pass on one GPU. conf/cluster/10gbe.yaml explains the settings."""

    seconds: float | None = None
    distribution: Literal["constant", "lognormal"] = "constant"
    sigma: float = 0.1
    trace: str | None = None
    trace_sha256: str | None = None
    slow: dict[Any, Any] | None = None
    transient_probability: float = 0.0
    transient_factor: float = 1.0
    sleep_ranks: list[Any] = field(default_factory=list)
    sleep_low_s: float = 0.0
    sleep_high_s: float = 0.3

    def __post_init__(self) -> None:
        if self.seconds is None and self.trace is None:
            raise ConfigError(f"{KEY}.seconds", None, "is missing", "set a time, or use a trace or a cost group")
        check_numbers(KEY, vars(self), optional=True, seconds=SECONDS, sleep_low_s=SECONDS, sleep_high_s=SECONDS)
        check_numbers(KEY, vars(self), sigma=NON_NEGATIVE, transient_probability=FRACTION, transient_factor=ONE_OR_MORE)
        if (self.transient_probability > 0) != (self.transient_factor > 1):
            problem = f"has no effect with transient_factor={self.transient_factor}"
            remedy = "set a probability above 0 and a factor above 1, or leave both out"
            raise ConfigError(f"{KEY}.transient_probability", self.transient_probability, problem, remedy)
        if self.sleep_low_s > self.sleep_high_s:
            raise ConfigError(f"{KEY}.sleep_low_s", self.sleep_low_s, f"is above sleep_high_s={self.sleep_high_s}")
        slow = {} if self.slow is None else self.slow
        if not (_holds_ranks(slow, dict) and all(is_number(each) and 0 < each < math.inf for each in slow.values())):
            raise ConfigError(f"{KEY}.slow", slow, "must map GPU ranks to positive factors, e.g. {3: 2.0}")
        if not _holds_ranks(self.sleep_ranks, list):
            raise ConfigError(f"{KEY}.sleep_ranks", self.sleep_ranks, "must be GPU ranks, e.g. [0, 5]")

    def check_ranks(self, ranks: int) -> None:
        """Refuse settings that name a GPU which the run does not have."""
        for name in ("slow", "sleep_ranks"):
            if (rank := max(getattr(self, name) or [0])) >= ranks:
                problem = f"there is no GPU {rank}; nodes x gpus_per_node = {ranks}, so the GPUs are 0 to {ranks - 1}"
                raise ConfigError(f"{KEY}.{name}", ..., problem)

    @property
    def is_steady(self) -> bool:
        """Whether each GPU takes the same time in every step."""
        is_random = self.distribution != "constant" or self.sleep_ranks or self.transient_probability
        return self.trace is None and not is_random


def _holds_ranks(value: Any, container: type[Any]) -> bool:
    return isinstance(value, container) and all(type(rank) is int and rank >= 0 for rank in value)


def make_clock(compute: Compute, seed: int, workers: int, gpus_per_worker: int) -> Callable[[int, int], float]:
    """Return the function (worker, step) -> seconds that the worker's slowest GPU takes for its gradient."""
    if compute.is_steady and not compute.slow:
        seconds = float(compute.seconds or 0.0)
        return lambda worker, draw: seconds
    recorded = None if compute.trace is None else _scaled_trace(compute.trace, compute.seconds, compute.trace_sha256)
    blocks: dict[int, tuple[int, list[float]]] = {}  # worker -> its current block and the times in it

    def seconds_of(worker: int, draw: int) -> float:
        block, place = divmod(draw, BLOCK)
        held = blocks.get(worker)
        if held is None or held[0] != block:
            ranks = range(worker * gpus_per_worker, (worker + 1) * gpus_per_worker)
            held = blocks[worker] = block, _draw_block(compute, recorded, seed, ranks, block)
        return held[1][place]

    return seconds_of


def _draw_block(compute: Compute, recorded: Trace | None, seed: int, ranks: range, block: int) -> list[float]:
    import numpy as np

    slowest = np.zeros(BLOCK)
    for rank in ranks:
        stream = np.random.default_rng(stream_seed(seed, "compute times", rank, block))
        normal, transient, sleep = stream.standard_normal(BLOCK), stream.random(BLOCK), stream.random(BLOCK)
        if recorded is None:
            times = np.full(BLOCK, float(compute.seconds or 0.0))
        else:
            row = recorded[rank % len(recorded)]
            times = np.array([row[draw % len(row)] for draw in range(block * BLOCK, (block + 1) * BLOCK)])
        if compute.distribution == "lognormal":
            times = times * np.exp(compute.sigma * normal - compute.sigma**2 / 2)
        times = times * float((compute.slow or {}).get(rank, 1.0))
        times = np.where(transient < compute.transient_probability, times * compute.transient_factor, times)
        if rank in compute.sleep_ranks:
            times = times + compute.sleep_low_s + (compute.sleep_high_s - compute.sleep_low_s) * sleep
        slowest = np.maximum(slowest, times)
    return list(slowest.tolist())


def _scaled_trace(trace: str, mean_s: float | None, sha256: str | None) -> Trace:
    """Read a trace, and scale it to the mean `mean_s` if that is given."""
    times = read_trace(trace)
    require(sha256 in (None, digest(times)), TRACE, trace, "has changed since this run began", "start a new run")
    mean = sum(map(sum, times)) / sum(map(len, times))
    require(0 < mean < math.inf, TRACE, trace, f"its mean compute time is {mean} s", "record another run")
    scale = 1.0 if mean_s is None else mean_s / mean
    return [[scale * time for time in row] for row in times]


def digest(times: Trace) -> str:
    """Hash a trace, so that a run's identity depends on its content and not on its path."""
    return hashlib.sha256(json.dumps(times).encode()).hexdigest()[:16]


def read_trace(trace: str) -> Trace:
    """Read the compute times from a run's folder, or from one of its rank-*.jsonl files."""
    where = Path(trace).expanduser()
    files = [file for file in where.glob("rank-*.jsonl") if file.stem[5:].isdigit()] if where.is_dir() else [where]
    recorded: dict[tuple[str, int], list[float]] = {}  # by (file, worker)
    for file in sorted(files):
        steps: dict[int, int] = {}
        try:
            for row in read_rows(file):
                worker, step, seconds = row["worker"], row["step"], float(row["compute_s"])
                if not math.isfinite(seconds):
                    raise ValueError(f"compute_s is {seconds} at step {step}")
                count = step - steps.get(worker, 0)
                if count > 0:  # a row may cover many steps, and the last row may cover none
                    recorded.setdefault((file.name, worker), []).append(max(seconds / count, 0.0))
                    steps[worker] = step
        except (OSError, ValueError, KeyError, TypeError) as error:
            problem = f"{file.name} cannot be read ({type(error).__name__}: {error})"
            raise ConfigError(TRACE, trace, problem, "name a run's folder or one of its rank-*.jsonl") from error
    require(recorded, TRACE, trace, "holds no recorded iterations", "name a run's folder")
    return [recorded[key] for key in sorted(recorded)]
