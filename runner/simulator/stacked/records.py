"""Records stacked runs. It counts what `recording.Recorder` does, but for all workers at once."""

import math
from collections.abc import Callable, Iterator
from functools import partial

import numpy as np
import torch

from distsgd.runner.runs.divergence import has_diverged
from distsgd.runner.runs.files import Row, RowWriter
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import write_summary
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator import cache
from distsgd.runner.simulator.stacked.trace import Step
from distsgd.runner.simulator.stacked.trajectory import Run, StepResult, Trajectory
from distsgd.runner.training.readback import Readback
from distsgd.runner.training.rows import Blank, Lost, RowFormat, filled, track
from distsgd.runner.training.summary import summarise


class Timeline:
    """The times of all runs that share a clock, and their rows without losses. Its arrays hold `counters_of`."""

    def __init__(
        self,
        config: Config,
        steps: Iterator[np.ndarray],
        step_at: Callable[[int], Step | None],
        per_epoch: int,
        last: int,
    ) -> None:
        self.config, self.steps, self.last, self.format = config, steps, last, RowFormat(config, per_epoch, "virtual")
        self.step_at, self.updates = step_at, 0  # the trace, and the position in it
        self.step, self.ranks = 0, np.arange(config.workers)
        self.next_rows = np.full(config.workers, self.format.next_row(0, self.ranks))
        self.now = self.end = np.zeros((config.workers, 4))  # they differ if workers settle after their last step
        self.recorded = self.now.copy()
        self.warm_s, self.warm_at = self.now[:, 0], 0  # the end of the warm-up
        self.due: list[Blank] = []

    def advance(self) -> None:
        self.now = self.end = next(self.steps)
        before, update = self.step, self.step_at(self.updates)
        assert update is not None
        self.step += update.batches
        self.updates += 1
        if self.step >= self.last:
            *_, self.end = self.now, *self.steps
        if before < self.config.warmup_iterations:
            self.warm_s, self.warm_at = self.now[:, 0], self.step
        ranks = self.ranks[self.next_rows <= self.step]
        self.due = self._blanks(ranks, self.now) if len(ranks) else []
        if self.due:
            self.recorded[ranks], self.next_rows[ranks] = self.now[ranks], self.format.next_row(self.step, ranks)

    def closing(self) -> list[Blank]:
        """Return the rows of a run that ends here."""
        return self._blanks(self.ranks[self.end[:, 0] > self.recorded[:, 0]], self.end)

    def _blanks(self, ranks: np.ndarray, now: np.ndarray) -> list[Blank]:
        now, before = now[ranks], self.recorded[ranks]
        compute_s = (now[:, 0] - now[:, 1]) - (before[:, 0] - before[:, 1])
        wait_s, sent = now[:, 1] - before[:, 1], (now[:, 2] - before[:, 2]).round().astype(np.int64)
        columns = ranks, now[:, 0].round(6), compute_s.round(7), wait_s.round(7), np.zeros(len(ranks)), sent
        return self.format.blanks(self.step, zip(*(each.tolist() for each in columns), strict=True))

    def totals(self, diverged_at: np.ndarray) -> torch.Tensor:
        """Return what `Recorder.totals` does, for each worker."""
        (end_s, wait_s, sent, _), draws = self.end.T, self.step - self.warm_at
        iteration_s = (self.now[:, 0] - self.warm_s) / draws if draws > 0 else self.now[:, 0] / self.step
        columns = end_s, iteration_s, self.step, end_s - wait_s, wait_s, 0, sent, 0, diverged_at
        return torch.from_numpy(np.stack(np.broadcast_arrays(*columns), 1))


class Record:
    """The files of one run. All runs of a stack share `losses`. To resume, pass what `save` has returned."""

    def __init__(
        self, run: Run, trajectory: Trajectory, timeline: Timeline, losses: Readback, saved: Row | None
    ) -> None:
        (self.config, self.folder), self.trajectory, self.timeline, self.losses = run, trajectory, timeline, losses
        saved = saved or {"rows": 0, "evaluations": 0, "lost": {}}
        self.rows = RowWriter(RunFolder(self.folder).rows_file(0), math.inf, saved["rows"])
        self.evaluations = RowWriter(RunFolder(self.folder).evaluations_file, math.inf, saved["evaluations"])
        self.lost: Lost = saved["lost"]

    def add(self, outcome: StepResult) -> None:
        """Record the timeline's current step, and finish the run if that is its last."""
        timeline = self.timeline
        blanks = timeline.due if outcome.ending is None else timeline.due + timeline.closing()
        if blanks:
            self.losses.later(outcome.losses, partial(self._fill, blanks, outcome, timeline.step))
        if outcome.scores is not None:
            scores = self.evaluation(outcome.scores)
            if outcome.ending is not None:
                self._finish(scores, outcome.ending)

    def evaluation(self, scores: Row) -> Row:
        """Record the scores at the timeline's current step. Return them with the bytes that were sent until then."""
        (time_s, _, sent, _), step = self.timeline.end.T, self.timeline.step
        scores = scores | {"bytes_sent": round(self.config.gpus_per_worker * sent.sum() / len(sent))}
        track(self.lost, "iterate", step, is_lost=has_diverged(scores))
        self.evaluations.write(self.timeline.format.evaluation(step, float(time_s.max()), scores))
        return scores

    def _fill(self, blanks: list[Blank], outcome: StepResult, step: int, of_stack: list[float]) -> None:
        losses = of_stack[outcome.first_row : outcome.first_row + self.config.workers]
        for rank, _, _ in blanks if self.lost or not math.isfinite(sum(losses)) else ():
            track(self.lost, rank, step, is_lost=not math.isfinite(losses[rank]))
        self.rows.write_lines(filled(blanks, losses, outcome.lr))

    def _finish(self, scores: Row, ending: Row) -> None:
        track(self.lost, "growth", self.timeline.step, is_lost=bool(ending.get("has_blown_up")))
        self.close()
        totals = self.timeline.totals(np.array(min(self.lost.values(), default=math.inf)))
        final = scores | {key: ending[key] for key in ("stopped_at",) if key in ending}
        final |= {
            "batch_norm": self.config.batch_norm if self.trajectory.replicas.buffers else None,
            "engine": "stacked",
            "gradient_backend": self.trajectory.task.backend.name,
        }
        per_epoch = self.timeline.format.per_epoch
        write_summary(self.folder, summarise(self.config, totals, final, per_epoch, ending["staleness"]))
        if not self.trajectory.cached:
            cache.keep(self.config, self.folder, "stacked")

    def save(self) -> Row:
        """Write all that is pending. Readers must see the rows of a step before its evaluation."""
        self.losses.read()
        return {"rows": self.rows.size(), "evaluations": self.evaluations.size(), "lost": self.lost}

    def close(self) -> None:
        self.losses.read()
        self.rows.close()
        self.evaluations.close()
