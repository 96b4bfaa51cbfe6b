"""Trains a stack, which is a group of simulated runs that one process is given.

Each attempt trains some of them together. If they turn out to need something else, it returns new attempts: with fewer
runs, or with the event engine. A user's code may keep state in its globals, so a launcher gives each of its attempts a
new process.
"""

import json
import math
import shutil
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from itertools import chain, pairwise
from pathlib import Path
from typing import TypeVar

import torch

from distsgd.runner.problems.randomness import LateDrawError, seed_generators
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.files import write_text
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.tracking import tracked
from distsgd.runner.settings.identity import VIRTUAL_GROUPS
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator import cache, memory, select
from distsgd.runner.simulator.events.resuming import ReplayError, has_checkpoint
from distsgd.runner.simulator.events.run import simulate_events
from distsgd.runner.simulator.gradients.backend import Backend
from distsgd.runner.simulator.isolation import SharedStateError, watch
from distsgd.runner.simulator.stacked.stack import train_stack
from distsgd.runner.simulator.stacked.trajectory import Run, Trajectory
from distsgd.runner.simulator.stacked.worker import DifferentRunsError, rate_of, seed_of
from distsgd.runner.simulator.task import Task

T = TypeVar("T")
MOST_RUNS = 128  # of one process, which has two open files for each
MAY_DIFFER = ("seed", "split_fingerprint", "typed", "choices", *VIRTUAL_GROUPS)


def stacks_of(configs: Sequence[Config], at_once: int) -> list[list[int]]:
    """Return the indices of each stack's runs. There are at least `at_once` stacks, if there are enough trainings.

    The runs of a stack share a process, so they must agree in `launcher`, `device` and `threads_per_worker`.
    """
    size, stacks = max(1, min(MOST_RUNS, math.ceil(len(configs) / at_once))), []
    reasons = [*map(select.why_events, configs)]
    for group in _grouped(range(len(configs)), lambda index: (_shared(configs[index]), reasons[index])):
        group.sort(key=lambda index: configs[index].seed)  # equal seeds have equal batches
        trajectories = _grouped(group, lambda index: index if reasons[index] else _numbers_of(configs[index]))
        trajectories = [each[at : at + MOST_RUNS] for each in trajectories for at in range(0, len(each), MOST_RUNS)]
        parts = math.ceil(len(trajectories) / max(1, size // max(map(len, trajectories))))
        cuts = pairwise(len(trajectories) * part // parts for part in range(parts + 1))
        stacks += [[*chain(*trajectories[start:end])] for start, end in cuts]
    return stacks


def _numbers_of(config: Config) -> Hashable:
    """Runs of one stack that agree in this are trained once."""
    return seed_of(config), rate_of(config)


def _shared(config: Config) -> str:
    """Return what the runs of a stack must agree in."""
    settings = {key: value for key, value in config.items() if key not in MAY_DIFFER}
    settings["optimizer"] = config.optimizer | {"lr": None, "reference_lr": None}
    return json.dumps(settings, default=str)


def _grouped(items: Iterable[T], key: Callable[[T], Hashable]) -> list[list[T]]:
    groups: dict[Hashable, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return [*groups.values()]


@dataclass
class Attempt:
    """Runs to train together. With a `reason`, there is only one, and it gets the event engine."""

    runs: Sequence[Run]
    reason: str = ""
    fits: bool = False  # the device is known to hold them all
    cached: Mapping[Path, cache.CachedResult] = field(default_factory=dict)
    draws_late: bool = False  # see `Replicas`

    @property
    def trajectories(self) -> list[list[Run]]:
        return _grouped(self.runs, lambda run: _numbers_of(run[0]))


def simulate(config: Config, folder: Path, device: torch.device) -> None:
    """Run the configured algorithm on the virtual cluster, and write the results to `folder`."""
    simulate_together([(config, folder)], device)


def simulate_together(runs: Sequence[Run], device: torch.device) -> None:
    """Train the runs of a stack in this process."""
    simulate_by(Simulator(device).attempt, runs)


def simulate_by(attempt: Callable[[Attempt], list[Attempt]], runs: Sequence[Run]) -> None:
    """Make attempts until all runs have ended. Each run's summary.json appears when that run ends."""
    with ExitStack() as trackers:
        for run in runs:
            trackers.enter_context(tracked(*run))
        waiting = _attempts(runs)
        while waiting:
            waiting[:1] = attempt(waiting[0])


def _attempts(runs: Sequence[Run]) -> list[Attempt]:
    """Return the first attempts for some runs. One with a checkpoint resumes alone, in the engine that wrote it."""
    if reason := select.why_events(runs[0][0]):
        return [Attempt([run], reason) for run in runs]
    new = [run for run in runs if not checkpoints.newest(run[1])]
    resumed = [Attempt([run], "its checkpoint" * has_checkpoint(run[1]), fits=True) for run in runs if run not in new]
    cached = {run[1]: found for run in new if (found := cache.find(*run, "stacked"))}
    return resumed + [Attempt(alike, cached=cached) for alike in _grouped(new, lambda run: run[1] in cached)]


class Simulator:
    """Makes the attempts of one stack on a device. They share the data and the backend of the first."""

    def __init__(self, device: torch.device) -> None:
        self.device = device
        self._first: Task | None = None

    def attempt(self, attempt: Attempt) -> list[Attempt]:
        """Train the runs, or return the attempts that must replace this one."""
        try:
            return self._by_events(attempt) if attempt.reason else self._stacked(attempt)
        except LateDrawError:
            print("distsgd: your model has begun to draw random numbers, so this run goes back to seed all its passes")
            again = [attempt] if attempt.reason else _attempts([*chain(*_unfinished(attempt.trajectories))])
            return [replace(each, draws_late=True) for each in again]

    def _stacked(self, attempt: Attempt) -> list[Attempt]:
        config, stack = attempt.runs[0][0], attempt.trajectories
        seed_generators(config.seed, "global generators", 0)
        try:
            check_shared = watch(config, len(stack))
            first = self._first_task(config)
            if not attempt.fits and (smaller := self._fitted(attempt, first)):
                return smaller
            with ExitStack() as threads:
                tasks = [Task(each, self.device, like=first) for (each, _), *_ in stack]
                for task in tasks:
                    threads.enter_context(closing(task.replicas))
                    task.check_shared, task.replicas.draws_late = check_shared, attempt.draws_late
                _train_tasks(stack, tasks, attempt.cached)
        except SharedStateError as error:
            alone = [Attempt([*map(_anew, each)]) for each in _unfinished(stack)]
            if not stack[1:]:
                return _with_events([run for each in alone for run in each.runs], f"your code changes {error}")
            print(f"distsgd: your code changes {error}, so this run starts again alone")
            return alone
        except Exception as error:
            if not (isinstance(error, DifferentRunsError) or (reason := select.why_not_stacked(error, config))):
                raise
            left = [*chain(*_unfinished(stack))]
            if not stack[1:]:
                return _with_events(left, reason)
            setting = error.setting if isinstance(error, DifferentRunsError) else _numbers_of
            return [each for fewer in _grouped(left, lambda run: setting(run[0])) for each in _attempts(fewer)]
        return []

    def _first_task(self, config: Config) -> Task:
        self._first = self._first or Task(config, self.device)
        return self._first

    def _fitted(self, attempt: Attempt, task: Task) -> list[Attempt]:
        """Return other attempts, if the runs are too large or too many to be stacked on the device."""
        config, stack, nbytes = task.config, attempt.trajectories, task.replicas.problem.nbytes
        is_large, most = config.workers * nbytes > memory.SMALL_BYTES, 1
        if is_large or (stack[1:] and task.backend.name != "loop" and not config.is_federated):
            choice = select.choose(config, nbytes, memory.total_on(self.device) - task.gradient_bytes)
            if choice.is_for_memory:
                return _with_events(attempt.runs, choice.reason)
            run_bytes = math.ceil(choice.copies.peak * nbytes) + task.gradient_bytes
            most = 1 if choice.reason or choice.grows else memory.runs_per_stack(config, nbytes, run_bytes, self.device)
        parts = math.ceil(len(stack) / most)
        cuts = pairwise(len(stack) * part // parts for part in range(parts + 1)) if parts > 1 else ()
        return [replace(attempt, runs=[*chain(*stack[start:end])], fits=True) for start, end in cuts]

    def _by_events(self, attempt: Attempt) -> list[Attempt]:
        [(config, folder)] = attempt.runs
        seed_generators(config.seed, "global generators", 0)
        like = None if config.timing_only else self._first_task(config)
        seed_generators(config.seed, "global generators", 0)
        again = []
        if task := like and Task(config, self.device, like):
            task.replicas.draws_late = attempt.draws_late
        try:
            simulate_events(config, folder, task)
        except ReplayError as error:
            print(f"distsgd: this run starts again, because it cannot go on from its checkpoint ({error})")
            again = [attempt]
        shutil.rmtree(folder / "checkpoints", ignore_errors=True)
        return again


def _unfinished(stack: list[list[Run]]) -> list[list[Run]]:
    return [left for runs in stack if (left := [run for run in runs if RunFolder(run[1]).summary() is None])]


def _anew(run: Run) -> Run:
    """Drop the checkpoints of a run, because others may have changed its numbers."""
    shutil.rmtree(run[1] / "checkpoints", ignore_errors=True)
    return run


def _with_events(runs: Sequence[Run], reason: str) -> list[Attempt]:
    print(f"distsgd: this run has the event engine ({reason}); see 'Keeping a method stacked' in docs/extending.md")
    for run in (RunFolder(folder) for _, folder in runs):
        run.log_folder.mkdir(parents=True, exist_ok=True)
        write_text(run.why_events_file, reason)
    return [Attempt([run], reason) for run in runs]


def _train_tasks(stack: list[list[Run]], tasks: list[Task], known: Mapping[Path, cache.CachedResult]) -> None:
    backend: Backend | None
    backend, config = tasks[0].backend, tasks[0].config
    if any(task.backend is not backend for task in tasks):
        raise DifferentRunsError(seed_of)
    rows = 1 if config.is_federated else max(1, backend.rows // config.gpus_per_worker)
    if stack[0][0][1] in known:
        backend, rows = None, config.workers
    trajectories = [
        Trajectory(runs, task, rows, known.get(runs[0][1])) for runs, task in zip(stack, tasks, strict=True)
    ]
    train_stack(trajectories, backend)
