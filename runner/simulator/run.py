"""A stack is a group of simulated runs that one process trains together. This module chooses their engine.

One rule decides: try the stacked engine on all of them, and if the method needs more, start again with fewer. A single
run that cannot be stacked gets the event engine, which also reports a method's own mistakes.
"""

import json
import math
import re
import shutil
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from itertools import chain, pairwise
from pathlib import Path
from traceback import walk_tb
from typing import TypeVar

import torch

from distsgd.core.conf import names
from distsgd.core.conf.build import targets
from distsgd.runner.cluster import make
from distsgd.runner.configuration import code_fingerprint
from distsgd.runner.errors import DataError
from distsgd.runner.problems.randomness import seed_generators
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.tracking import tracked
from distsgd.runner.settings.identity import VIRTUAL_GROUPS
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator import cache, memory
from distsgd.runner.simulator.events.resuming import ReplayError, has_checkpoint
from distsgd.runner.simulator.events.run import simulate_events
from distsgd.runner.simulator.gradients.backend import Backend
from distsgd.runner.simulator.select import vectors_of
from distsgd.runner.simulator.stacked.rows import NotStackableError
from distsgd.runner.simulator.stacked.stack import train_stack
from distsgd.runner.simulator.stacked.trajectory import Run, Trajectory
from distsgd.runner.simulator.stacked.worker import DifferentRunsError, rate_of, seed_of
from distsgd.runner.simulator.task import Task

T = TypeVar("T")
MOST_RUNS = 128  # of one process, which has two open files for each
BRANCHES = re.compile(r"data-dependent control flow|calling \.item\(\)")  # as vmap says it
MAY_DIFFER = ("seed", "split_fingerprint", "typed", "choices", *VIRTUAL_GROUPS)


def stacks_of(configs: Sequence[Config], at_once: int) -> list[list[int]]:
    """Return the indices of each stack's runs. There are at least `at_once` stacks, if there are enough trainings.

    The runs of a stack share a process, so they must agree in `launcher`, `device` and `threads_per_worker`.
    """
    size, stacks = max(1, min(MOST_RUNS, math.ceil(len(configs) / at_once))), []
    for group in _grouped(range(len(configs)), lambda index: _shared(configs[index])):
        group.sort(key=lambda index: configs[index].seed)  # equal seeds have equal batches
        trajectories = _grouped(
            group, lambda index: _numbers_of(configs[index]) if _may_stack(configs[index]) else index
        )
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
    return json.dumps([settings, _may_stack(config)], default=str)


def _may_stack(config: Config) -> bool:
    """Return whether nothing in the configuration makes the numbers depend on the clock."""
    if not config.problem.batched or config.timing_only or config.failures["collective"] == "continue":
        return False
    if config.compression and not config.compression["_target_"].startswith("distsgd.algorithms.compression."):
        return False  # the size of its messages may depend on the numbers
    if config.compression and not make.compute(config).is_steady:
        return False  # a clock that cannot extrapolate would compress everything again
    return make.is_predictable(config | {"code": None})


def _why_events(task: Task) -> str | None:
    return (
        "the method makes a random generator that may have no seed"
        if code_fingerprint.method_draws(task.config)
        else None
    )


def _described(error: Exception, config: Config) -> str:
    """Name the cause, and the last line of the method that has led to it."""
    text = f"{type(error).__name__}: {error}"
    text = "the method branches on a tensor's value" if BRANCHES.search(text) else text
    modules = {names.full(each).rpartition(".")[0] for each in targets([config.algorithm])}
    own = [(frame, line) for frame, line in walk_tb(error.__traceback__) if frame.f_globals.get("__name__") in modules]
    return text + "".join(f", at {Path(frame.f_code.co_filename).name}:{line}" for frame, line in own[-1:])


def _say(reason: str) -> None:
    print(f"distsgd: this run has the event engine ({reason}); see 'Keeping a method stacked' in docs/extending.md")


def _grouped(items: Iterable[T], key: Callable[[T], Hashable]) -> list[list[T]]:
    groups: dict[Hashable, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return [*groups.values()]


def simulate(config: Config, folder: Path, device: torch.device) -> None:
    """Run the configured algorithm on the virtual cluster, and write the results to `folder`."""
    simulate_together([(config, folder)], device)


def simulate_together(runs: Sequence[Run], device: torch.device) -> None:
    """Train the runs of a stack. Each run's summary.json appears when that run ends."""
    config, _ = runs[0]
    with ExitStack() as trackers:
        for run in runs:
            trackers.enter_context(tracked(*run))
        seed_generators(config.seed, "global generators", 0)
        first = None if config.timing_only else Task(config, device)
        if first is not None and _may_stack(config):
            if (reason := _why_events(first)) is None:
                _train_all(runs, first, device)
                return
            _say(reason)
        for run in runs:
            _by_events(run, first, device)


def _most_runs(task: Task, device: torch.device) -> int:
    config, nbytes = task.config, task.replicas.problem.nbytes
    if task.backend.name == "loop":
        return 1
    try:
        run_bytes = math.ceil((12 * config.workers if config.code else vectors_of(task)) * nbytes)
    except NotStackableError:
        return 1
    return memory.runs_per_stack(config, nbytes, run_bytes, memory.free_on(device))


def _train_all(runs: Sequence[Run], first: Task, device: torch.device) -> None:
    """`first` has the data and the stacked model for all. A run with a checkpoint resumes alone."""
    new = [run for run in runs if not checkpoints.newest(run[1])]
    most = _most_runs(first, device) if new[1:] else 1
    for run in runs:
        if has_checkpoint(run[1]):
            _by_events(run, first, device)
        elif run not in new:
            _train([[run]], first, device, {})
    known = {run[1]: cached for run in new if (cached := cache.find(*run, "stacked"))}
    for alike in _grouped(new, lambda run: run[1] in known):
        trajectories = _grouped(alike, lambda run: _numbers_of(run[0]))
        for at in range(0, len(trajectories), most):
            _train(trajectories[at : at + most], first, device, known)


def _train(stack: list[list[Run]], first: Task, device: torch.device, known: Mapping[Path, cache.CachedResult]) -> None:
    """Train lists of runs that have the same numbers."""
    try:
        with ExitStack() as threads:
            tasks = [Task(config, device, like=first) for (config, _), *_ in stack]
            for task in tasks:
                threads.enter_context(closing(task.replicas))
            _train_tasks(stack, tasks, known)
        return
    except OSError, DataError:  # no other engine would help
        raise
    except Exception as error:
        setting = error.setting if isinstance(error, DifferentRunsError) else _numbers_of
        reason = _described(error, first.config)
    left = [run for run in chain(*stack) if RunFolder(run[1]).summary() is None]
    if len(stack) > 1:
        for fewer in _grouped(left, lambda run: setting(run[0])):
            _train_all(fewer, first, device)
        return
    _say(reason)
    for run in left:
        _by_events(run, first, device)


def _train_tasks(stack: list[list[Run]], tasks: list[Task], known: Mapping[Path, cache.CachedResult]) -> None:
    backend: Backend | None
    backend, config = tasks[0].backend, tasks[0].config
    if any(task.backend is not backend for task in tasks):
        raise DifferentRunsError(seed_of)
    rows = max(1, backend.rows // config.gpus_per_worker)
    if stack[0][0][1] in known:
        backend, rows = None, config.workers
    trajectories = [
        Trajectory(runs, task, rows, known.get(runs[0][1])) for runs, task in zip(stack, tasks, strict=True)
    ]
    train_stack(trajectories, backend)


def _by_events(run: Run, like: Task | None, device: torch.device) -> None:
    config, folder = run
    seed_generators(config.seed, "global generators", 0)
    try:
        simulate_events(config, folder, like and Task(config, device, like))
        problem = None
    except ReplayError as error:
        problem = str(error)
    shutil.rmtree(folder / "checkpoints", ignore_errors=True)
    if problem is not None:
        print(f"distsgd: this run starts again, because it cannot go on from its checkpoint ({problem})")
        _by_events(run, like, device)
