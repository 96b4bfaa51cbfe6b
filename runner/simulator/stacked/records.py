"""Writes the files of stacked runs. They equal those of `recording.Recorder`, but a call covers all workers."""

import math
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import numpy as np
import torch

from distsgd.runner.runs.divergence import has_diverged
from distsgd.runner.runs.files import Row, RowWriter
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import write_summary
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator import cache
from distsgd.runner.simulator.stacked.trace import Step
from distsgd.runner.simulator.stacked.trajectory import Outcome, Run, Trajectory
from distsgd.runner.training.readback import Readback
from distsgd.runner.training.recording import SAMPLE
from distsgd.runner.training.summary import summarise

Blank = tuple[int, str, str]  # a row without its loss and its rate: the worker, and the text before and after them


class Timeline:
    """Follows a clock, and prepares the rows of all runs that have it. Its arrays hold time, waiting and bytes."""

    def __init__(
        self,
        config: Config,
        steps: Iterator[np.ndarray],
        step_at: Callable[[int], Step | None],
        per_epoch: int,
        last: int,
    ) -> None:
        self.config, self.steps, self.per_epoch, self.last = config, steps, per_epoch, last
        self.step_at, self.updates = step_at, 0  # the trace, and the position in it
        self.step, self.ranks = 0, np.arange(config.workers)
        self.written_at = self.warm_at = 0  # the steps of the last row of all workers, and of the warm-up's end
        self.now = self.end = np.zeros((config.workers, 4))  # they differ if workers settle after their last step
        self.recorded = self.now.copy()
        self.warm_s = self.now[:, 0]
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
        every = self.config.record_every
        if self.step >= (self.written_at + every if every else (before // self.per_epoch + 1) * self.per_epoch):
            ranks, self.written_at = self.ranks, self.step
        else:
            ranks = self.ranks[:0] if every else self.ranks[(self.step - self.ranks) % SAMPLE < self.step - before]
        self.due = self._blanks(ranks, self.now) if len(ranks) else []
        if self.due:
            self.recorded[ranks] = self.now[ranks]

    def closing(self) -> list[Blank]:
        """Return the rows of a run that ends here."""
        return self._blanks(self.ranks[self.end[:, 0] > self.recorded[:, 0]], self.end)

    def position(self) -> Row:
        step = self.step
        return {"step": step, "epoch": step / self.per_epoch, "samples": step * self.config.global_batch_size}

    def _blanks(self, ranks: np.ndarray, now: np.ndarray) -> list[Blank]:
        now, before = now[ranks], self.recorded[ranks]
        compute_s = (now[:, 0] - now[:, 1]) - (before[:, 0] - before[:, 1])
        wait_s, sent = now[:, 1] - before[:, 1], (now[:, 2] - before[:, 2]).round().astype(np.int64)
        columns = ranks, now[:, 0].round(6), compute_s.round(7), wait_s.round(7), sent
        place = ", ".join(f'"{key}": {value}' for key, value in self.position().items())
        return [
            (
                rank,
                f'{{"clock": "virtual", "time_s": {time}, "worker": {rank}, {place}, "loss": ',
                f', "compute_s": {computed}, "wait_s": {waited}, "data_s": 0.0, "bytes_sent": {nbytes}}}\n',
            )
            for rank, time, computed, waited, nbytes in zip(*(each.tolist() for each in columns), strict=True)
        ]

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
        (config, folder), self.losses = run, losses
        self.config, self.folder, self.trajectory, self.timeline = config, folder, trajectory, timeline
        saved = saved or {"rows": 0, "evaluations": 0, "lost": {}}
        self.rows = RowWriter(RunFolder(folder).rows_file(0), math.inf, saved["rows"])
        self.evaluations = RowWriter(RunFolder(folder).evaluations_file, math.inf, saved["evaluations"])
        self.lost: dict[int | str, int] = saved["lost"]  # since when a worker's loss or the "iterate" is not finite

    def add(self, outcome: Outcome) -> None:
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
        time_s, _, sent, _ = self.timeline.end.T
        scores = scores | {"bytes_sent": round(self.config.gpus_per_worker * sent.sum() / len(sent))}
        self._track("iterate", has_diverged(scores), self.timeline.step)
        place = self.timeline.position() | {"time_s": round(float(time_s.max()), 6), "clock": "virtual"}
        self.evaluations.write(place | scores)
        return scores

    def _fill(self, blanks: list[Blank], outcome: Outcome, step: int, of_stack: list[float]) -> None:
        losses: list[Any] = of_stack[outcome.first_row : outcome.first_row + self.config.workers]
        if self.lost or not math.isfinite(sum(losses)):
            for rank, _, _ in blanks:
                self._track(rank, not math.isfinite(losses[rank]), step)
            losses = [loss if math.isfinite(loss) else "null" for loss in losses]
        lr = f', "lr": {outcome.lr}'
        self.rows.write_lines("".join([f"{before}{losses[rank]}{lr}{after}" for rank, before, after in blanks]))

    def _track(self, what: int | str, is_lost: bool, step: int) -> None:
        if is_lost:
            self.lost.setdefault(what, step)
        else:
            self.lost.pop(what, None)

    def _finish(self, scores: Row, ending: Row) -> None:
        self._track("growth", bool(ending.get("has_blown_up")), self.timeline.step)
        self.close()
        totals = self.timeline.totals(np.array(min(self.lost.values(), default=math.inf)))
        final = scores | {key: ending[key] for key in ("stopped_at",) if key in ending}
        final |= {
            "batch_norm": self.config.batch_norm if self.trajectory.replicas.buffers else None,
            "engine": "stacked",
            "gradient_backend": self.trajectory.task.backend.name,
        }
        write_summary(self.folder, summarise(self.config, totals, final, self.timeline.per_epoch, ending["staleness"]))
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
