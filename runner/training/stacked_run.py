"""A whole run on the stacked engine. A pass without numbers gives its times, and asks the training for the rest."""

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import torch

from distsgd.runner.runs.files import Row
from distsgd.runner.runs.run import write_summary
from distsgd.runner.schema import Config
from distsgd.runner.training import repetition
from distsgd.runner.training.recording import Journal, Recorded, Recorder
from distsgd.runner.training.saving import save_model
from distsgd.runner.training.simulation import Simulation, Sizes
from distsgd.runner.training.stacked_training import StackedTraining
from distsgd.runner.training.summary import summarise
from distsgd.runner.training.task import Task
from distsgd.runner.training.virtual_evaluation import EvaluatedRun, Evaluator, Snapshot

STRETCH = 200  # the steps that one worker records ahead of the others, whose losses are kept meanwhile


class _Trained:
    """Shows a recorder the times of a worker without numbers, and the losses of its row in the training."""

    is_away = False

    def __init__(self, timed: Recorded, everyone: Sequence[Recorded], training: StackedTraining) -> None:
        self._timed, self._everyone, self._training = timed, everyone, training
        self.rank, self.breakdown, self.clock = timed.rank, timed.breakdown, timed.clock

    @property
    def step(self) -> int:
        return self._timed.step

    @property
    def loss(self) -> float:
        if self.rank == 0:
            self._training.forget_before(min(each.step for each in self._everyone))
        return self._training.loss_and_rate(self.rank, self.step)[0]

    @property
    def lr(self) -> float:
        return self._training.loss_and_rate(self.rank, self.step)[1]


class StackedRun:
    def __init__(self, config: Config, folder: Path, task: Task, journal: Journal) -> None:
        self.config, self.task, self.journal = config, task, journal
        self.training, self.evaluator = StackedTraining(config, task), Evaluator(task)
        if config.save_model:
            self.evaluator.keep = partial(save_model, config, folder, task.replicas.problem, task.dataset)

    def summary(self) -> Row:
        """Train, and record the steps and the evaluations."""
        config, sizes = self.config, Sizes(self.task.per_epoch, self.task.replicas.problem.nbytes)
        may_stop = config.tuning.trial or any(map(config.evaluation.get, ("stop_at", "patience", "stop_diverged")))
        pace = repetition.find(config | {"code": None}, sizes)
        if pace is None or (may_stop and pace.staleness):  # it has counted the messages of the whole run
            with closing(Simulation(config, torch.device("cpu"), sizes=sizes)) as clock:
                recorders = self._recorders(clock.cluster.workers)
                final, staleness = self._by_events(clock, recorders), clock.staleness
        else:
            workers = [repetition.Replayed(pace, rank) for rank in range(config.workers)]
            recorders = self._recorders(workers)
            final, staleness = self._extrapolated(workers, recorders), pace.staleness
        for recorder in recorders:
            recorder.close()
        totals = torch.tensor([recorder.totals() for recorder in recorders], dtype=torch.float64)
        final |= {"batch_norm": None, "engine": "stacked"}
        return summarise(config, totals, final, self.task.per_epoch, staleness)

    def _recorders(self, workers: Sequence[Any]) -> list[Recorder]:
        shown = (_Trained(worker, workers, self.training) for worker in workers)
        return [Recorder(self.journal, self.config, each, self.task.per_epoch, "virtual") for each in shown]

    def _by_events(self, clock: Simulation, recorders: list[Recorder]) -> Row:
        def scores(workers: dict[int, Snapshot], _: object, last: bool) -> Row:
            return self._scores(run.next_step, [workers[rank].bytes_sent for rank in sorted(workers)], last)

        run = EvaluatedRun(clock, scores, recorders)
        return run.run()

    def _extrapolated(self, workers: list[repetition.Replayed], recorders: list[Recorder]) -> Row:
        steps, first = self.training.evaluated, recorders[0]
        step = steps.after(0)
        while True:
            for until in (*range(workers[0].step + STRETCH, step, STRETCH), step):
                for worker, recorder in zip(workers, recorders, strict=True):
                    worker.play(recorder, until)
            first.evaluating(step)
            sent, time_s = [each.breakdown.bytes_sent for each in workers], max(each.now_s for each in workers)
            if step == steps.last or first.must_stop(scores := self._scores(step, sent, False), step):
                return first.evaluation(self._scores(step, sent, True), step, time_s)
            first.evaluation(scores, step, time_s)
            step = steps.after(step)

    def _scores(self, step: int, bytes_sent: list[int], last: bool) -> Row:
        xs, centre = self.training.models(step)
        workers = {rank: Snapshot(x, [], centre, bytes_sent[rank]) for rank, x in enumerate(xs)}
        return self.evaluator.evaluate(workers, [], last)


def simulate_stacked(config: Config, folder: Path, device: torch.device) -> None:
    task = Task(config, device)
    with closing(task.replicas), closing(Journal(folder, 0)) as journal:
        summary = StackedRun(config, folder, task, journal).summary()
    write_summary(folder, summary)
