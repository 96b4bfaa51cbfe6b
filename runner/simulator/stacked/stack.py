"""Takes a stack from its first step to its summaries. The clocks lead, and the training goes as far as they need."""

import json
import shutil
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Any

from distsgd.runner.cluster import make
from distsgd.runner.runs import checkpoints
from distsgd.runner.settings.identity import VIRTUAL_GROUPS
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.gradients.backend import Backend
from distsgd.runner.simulator.stacked.clock import Clock
from distsgd.runner.simulator.stacked.records import Record, Timeline
from distsgd.runner.simulator.stacked.rounds import RoundTraining
from distsgd.runner.simulator.stacked.training import Training
from distsgd.runner.simulator.stacked.trajectory import Trajectory
from distsgd.runner.training.by_time import Timer
from distsgd.runner.training.checkpointing import failure_logged
from distsgd.runner.training.readback import Readback

FLUSH_S = 0.25  # others can follow a run with this delay


def train_stack(trajectories: Sequence[Trajectory], backend: Backend | None) -> None:
    """Train and record all runs of a stack. A trajectory with a checkpoint must be alone, and have a single run."""
    (config, folder), task = trajectories[0].runs[0], trajectories[0].task
    newest = checkpoints.newest(folder)
    saved = checkpoints.load(folder, newest["step"], 0, task.replicas.problem.device) if newest else {}
    kind = RoundTraining if config.is_federated else Training
    training, timelines = kind(trajectories, backend, saved), dict[str, Timeline]()
    losses = Readback()
    with ExitStack() as files:

        def timeline_of(config: Config) -> Timeline:
            if (key := _clock_key(config)) not in timelines:
                steps = Clock(config, task, training.trace, training.step_at).steps()
                files.callback(steps.close)
                timelines[key] = Timeline(config, steps, training.step_at, task.per_epoch, training.evaluated.last)
            return timelines[key]

        def record_of(trajectory: Trajectory, config: Config, folder: Any) -> Record:
            record = Record((config, folder), trajectory, timeline_of(config), losses, saved.get("record"))
            return files.enter_context(closing(record))

        records = {trajectory: [record_of(trajectory, *run) for run in trajectory.runs] for trajectory in trajectories}
        for trajectory, scores in () if saved else zip(trajectories, training.score_start(), strict=True):
            for record in records[trajectory]:
                record.evaluation(scores)
        for _ in range(saved.get("recorded", 0)):
            timeline_of(config).advance()
        _record(training, records, Timer(config.checkpoint_every_s))


def _clock_key(config: Config) -> str:
    """Runs with the same key have the same times."""
    seed = None if make.compute(config).is_steady else config.seed
    return json.dumps([seed, *(config[group] for group in VIRTUAL_GROUPS)], default=str)


def _record(training: Training, records: dict[Trajectory, list[Record]], timer: Timer) -> None:
    flushed_s = 0.0
    while records:
        for timeline in {record.timeline for own in records.values() for record in own}:
            timeline.advance()
        for trajectory, own in [*records.items()]:
            outcome = trajectory.outcomes.popleft()
            for record in own:
                record.add(outcome)
            if outcome.ending is not None:
                for record in records.pop(trajectory):
                    shutil.rmtree(record.folder / "checkpoints", ignore_errors=True)
        if time.monotonic() - flushed_s >= FLUSH_S:
            for record in (record for own in records.values() for record in own):
                record.save()
            flushed_s = time.monotonic()  # afterwards, because the host has waited for the device
        if timer.is_due and not training.is_ahead:
            for trajectory, own in records.items():
                _save_checkpoint(training, trajectory, own)
            timer.restart()


def _save_checkpoint(training: Training, trajectory: Trajectory, records: list[Record]) -> None:
    saved, step = training.save(trajectory), training.worker.progress
    for record in records if saved else ():
        content = {**(saved or {}), "record": record.save(), "recorded": record.timeline.updates}
        with failure_logged(by_time=True):
            checkpoints.begin(record.folder, step)
            checkpoints.save(record.folder, step, 0, content)
            checkpoints.complete(record.folder, step, by_time=True)
