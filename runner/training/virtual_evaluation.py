"""Evaluation on the virtual cluster: of snapshots of the workers, as `runner.training.evaluation` scores real ones."""

from __future__ import annotations

from dataclasses import dataclass, replace

import torch
from torch import Tensor

from distsgd.algorithms.worker import Vector
from distsgd.runner.problem import Score
from distsgd.runner.runs.divergence import ends_runs, has_diverged
from distsgd.runner.runs.evaluation_steps import EvaluationSteps
from distsgd.runner.runs.files import Row
from distsgd.runner.runtimes.gradients import Buffers, Replicas, copied
from distsgd.runner.runtimes.vectors import as_it_is
from distsgd.runner.runtimes.virtual.simulator import VirtualWorker
from distsgd.runner.training.evaluation import NOTHING, RECALIBRATION_BATCHES, fold, mean_in_order, of_centre, scores
from distsgd.runner.training.recording import Recorder
from distsgd.runner.training.simulation import Simulation


@dataclass
class Snapshot:
    """A worker where an evaluation is due: its iterate, the buffers of each of its GPUs, its copy of a centre; and what
    each of its GPUs has sent.
    """

    x: Tensor
    buffers: list[Buffers]
    centre: Tensor | None
    bytes_sent: int


class Evaluator:
    """Scores the workers, as `runner.training.evaluation` does on real processes: part by part, in the pool."""

    def __init__(self, simulation: Simulation, replicas: Replicas) -> None:
        settings = simulation.config["evaluation"]
        self.replicas, self.dataset, self.gpus_per_worker = replicas, simulation.dataset, simulation.gpus_per_worker
        self.algorithms = simulation.algorithms
        self.batch_norm, self.batch_size = settings["batch_norm"], settings["batch_size"]
        self.own_always = settings["own"] == "always"
        self.calibration = simulation.make_batches() if replicas.buffers else []
        # As many parts of the test set as real processes would score give their sums, bit for bit, but take longer.
        self.in_one = simulation.config.problem.batched

    def snapshot(self, worker: VirtualWorker, x: Tensor) -> Snapshot:
        """The worker between two steps."""
        centre_of = getattr(self.algorithms[worker.rank], "centre", None)
        centre = None if centre_of is None else as_it_is(centre_of(worker.state))
        buffers = worker.cluster.source.buffers_of(worker.processes)
        return Snapshot(as_it_is(x), buffers, centre, worker.split.bytes_sent)

    def evaluate(self, workers: dict[int, Snapshot], centre: dict[int, Vector], last: bool = False) -> Row:
        """The row of an evaluation, from the living workers, and the parts of a centre on servers, by rank.

        Args:
            last: whether this is the run's last evaluation.
        """
        parts = [(rank, lane) for rank in sorted(workers) for lane in range(self.gpus_per_worker)]
        first = workers[parts[0][0]].x
        mean = mean_in_order(workers[rank].x for rank in sorted(workers))
        buffers = self._mean_buffers(mean.to(first.dtype), workers, parts) if self.replicas.buffers else {}
        shares = 1 if self.in_one else len(parts)

        xs = [as_it_is(workers[rank].x) for rank, _ in parts]  # no two threads read one tensor

        def one(place: int) -> list[float]:
            rank, lane = parts[place]
            x, own = xs[place], NOTHING
            if self.own_always or last:
                own = self._score(x, workers[rank].buffers[lane] if buffers else {}, lane, self.gpus_per_worker)
            together = NOTHING
            if place < shares:
                together = self._score(mean.to(first.dtype), buffers, place, shares)
            distance = float(torch.linalg.vector_norm(x.double() - mean))
            return scores(distance, own, together, workers[rank].bytes_sent)

        rows = self.replicas.map(one, range(len(parts)))
        row = fold(torch.tensor(rows, dtype=torch.float64), self.gpus_per_worker)
        whole = torch.cat(list(centre.values())) if centre else workers[parts[0][0]].centre
        if whole is not None:
            centres = [as_it_is(whole) for _ in range(shares)]
            scored = self.replicas.map(lambda part: self._score(centres[part], buffers, part, shares), range(shares))
            parts_of_it = [[score.correct, score.loss, score.samples] for score in scored]
            row |= of_centre(torch.tensor(parts_of_it, dtype=torch.float64))
        return row

    def _score(self, x: Tensor, buffers: Buffers, part: int, parts: int) -> Score:
        problem = self.replicas.holding(buffers)
        return problem.evaluate(x, self.dataset.test_batches(self.batch_size, part, parts))

    def _mean_buffers(self, mean: Tensor, workers: dict[int, Snapshot], parts: list[tuple[int, int]]) -> Buffers:
        """The buffers of the mean model."""
        every = [workers[rank].buffers[lane] for rank, lane in parts]
        if self.batch_norm == "own":
            return every[0]
        if self.batch_norm == "recalibrate":
            ranks = [rank * self.gpus_per_worker + lane for rank, lane in parts]
            every = self.replicas.map(lambda rank: self._recalibrated(mean, rank), ranks)
        return mean_of(every)

    def _recalibrated(self, mean: Tensor, rank: int) -> Buffers:
        buffers = copied(self.replicas.buffers[rank])
        problem = self.replicas.holding(buffers)
        problem.recalibrate(mean, (self.calibration[rank](draw) for draw in range(RECALIBRATION_BATCHES)))
        self.replicas.take_back(buffers)
        return buffers


def mean_of(every: list[Buffers]) -> Buffers:
    """The mean of each floating-point buffer in float64, in the order given; the others as in the first."""
    mean = dict(every[0])
    for name, first in mean.items():
        if first.is_floating_point():
            mean[name] = mean_in_order(buffers[name] for buffers in every).to(first.dtype)
    return mean


class Epochs:
    """Evaluates where an epoch, or a part, ends, on snapshots: no clock runs on.

    Where workers take equal shares, that is when the last living one has come there, each as it was there. Where they
    take mini-batches from one another, it is the moment when the first of the last round of these is done, and all are
    as they are then.
    """

    def __init__(self, simulation: Simulation, evaluator: Evaluator, recorder: Recorder) -> None:
        self.workers, self.engine = simulation.cluster.workers, simulation.cluster.engine
        self.evaluator, self.recorder = evaluator, recorder
        config = simulation.config
        self.steps = EvaluationSteps.of(config.evaluation.every, simulation.per_epoch, config.epochs)
        self.next_end = self.steps.after(0)
        self.stops = ends_runs(config)
        self.reached: dict[int, dict[int, Snapshot | None]] = {}  # draw at an epoch's end -> worker -> snapshot
        self.shared = simulation.config.shares_work
        self.latest: dict[int, Vector] = {w.rank: w.initial() for w in self.workers} if self.shared else {}
        self.centre: dict[int, Vector] = {s.rank: s.initial() for s in simulation.cluster.servers}

    def served(self, server: VirtualWorker, x: Vector) -> None:
        self.centre[server.rank] = as_it_is(x)

    def yielded(self, worker: VirtualWorker, x: Vector) -> None:
        self.latest[worker.rank] = as_it_is(x) if self.shared or worker.draw >= self.steps.last else x
        if self.shared:
            while self.next_end <= worker.draw and self.next_end < self.steps.last:
                self.evaluate(self.everyone())
        elif self.steps.is_due(worker.draw) and self.next_end <= worker.draw < self.steps.last:
            here = None if worker.is_away else self.evaluator.snapshot(worker, x)
            self.reached.setdefault(worker.draw, {}).setdefault(worker.rank, here)
            self.check()
        elif worker.draw > self.next_end and worker.rank not in self.reached.get(self.next_end, ()):
            self.check()  # it returned at this end or beyond: nobody has to wait for it there

    def everyone(self) -> dict[int, Snapshot]:
        """The living workers as they are."""
        living = [worker for worker in self.workers if worker.task is not None and not worker.is_away]
        return {w.rank: self.evaluator.snapshot(w, self.latest[w.rank]) for w in living if w.rank in self.latest}

    def check(self) -> None:
        """Evaluate what is complete; called also when a worker has died or returned."""
        living = [worker for worker in self.workers if worker.task is not None]
        if self.shared:  # who returns is there again with its first step
            self.latest = {worker.rank: self.latest[worker.rank] for worker in living if worker.rank in self.latest}
            return
        while living and self.next_end < self.steps.last:
            there = self.reached.get(self.next_end, {})
            if any(worker.draw <= self.next_end and worker.rank not in there for worker in living):
                return
            self.evaluate(those_there(there))

    def evaluate(self, there: dict[int, Snapshot]) -> None:
        """Score the next end on these, and go on to the one after it."""
        if there:
            scores = self._scores(there)
            if self.stops and has_diverged(scores):
                self.steps = replace(self.steps, last=self.next_end)  # `final` follows
                self.engine.stop()
                return
            self.recorder.evaluation(scores, self.next_end, self.engine.now)
        self.reached.pop(self.next_end, None)
        self.next_end = self.steps.after(self.next_end)

    def final(self) -> Row:
        """The last evaluation, after the end of training."""
        every = self.everyone()
        while self.next_end < self.steps.last:  # a worker found nothing left to do before it got there
            there = {**every, **those_there(self.reached.pop(self.next_end, {}))}
            self.recorder.evaluation(self._scores(there), self.next_end, self.engine.now)
            self.next_end = self.steps.after(self.next_end)
        there = {**every, **those_there(self.reached.get(self.steps.last, {}))}
        return self._scores(there, last=True)

    def _scores(self, there: dict[int, Snapshot], last: bool = False) -> Row:
        self.recorder.evaluating(self.next_end)
        return self.evaluator.evaluate(there, self.centre, last)


def those_there(reached: dict[int, Snapshot | None]) -> dict[int, Snapshot]:
    """Without the workers that were away."""
    return {rank: there for rank, there in reached.items() if there is not None}
