"""Records a run: rows for the steps of each worker, a row for each evaluation, and totals."""

import math
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from torch import Tensor

from distsgd.core.clock import TimeBreakdown
from distsgd.runner.runs.divergence import has_diverged
from distsgd.runner.runs.files import Row, RowWriter, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.stopping import Progress
from distsgd.runner.settings.schema import Config
from distsgd.runner.training.history import History
from distsgd.runner.training.readback import Readback
from distsgd.runner.training.rows import COUNTERS, Blank, Lost, RowFormat, filled, track

CHECKPOINTED = (
    *("recorded", "recorded_s", "next_draw", "last_draw", "last_s", "end_s", "wait_s", "data_s"),
    *("warm_s", "warm_draw", "steady_s", "steady_draws", "suspended_s", "lost"),
)


class Recorded(Protocol):
    """What a recorder reads from a real, virtual or replayed worker."""

    rank: int
    breakdown: TimeBreakdown
    is_away: bool
    clock: Any  # it has `now()` and `suspended_s`

    @property
    def step(self) -> int: ...
    @property
    def loss(self) -> Tensor | None: ...
    @property
    def lr(self) -> float: ...


class Journal:
    """The files of one process: rank-<process>.jsonl, and in process 0 also evaluations.jsonl.

    To resume, pass the `state()` of a checkpoint as `saved`. Rows written after that checkpoint are removed.
    A worker that may fail and return (`goes_on`) keeps its earlier rows, and does not own the evaluations.
    A row may wait in `losses` until the next flush, so that the host does not wait for its device in each step.
    """

    def __init__(self, folder: Path, process: int, saved: Row | None = None, goes_on: bool = False) -> None:
        kept, run = saved or {"rows": 0, "evaluations": 0}, RunFolder(folder)
        self.rows = RowWriter(run.rows_file(process), kept=kept["rows"], goes_on=goes_on)
        self.evaluations: RowWriter | History | None = None
        if process == 0 and not goes_on:
            self.evaluations = RowWriter(run.evaluations_file, flush_s=0.0, kept=kept["evaluations"])
        self.evaluating_file, self.losses = run.evaluating_file, Readback()
        self.is_muted = False  # a simulation replays what is in the files already

    def flush(self, if_due: bool = False) -> None:
        if not if_due or self.rows.is_due:
            self.losses.read()
            self.rows.flush()

    def state(self, step: int) -> Row:
        """Write all that is pending. Readers must see the rows of a step before its evaluation."""
        self.losses.read()
        rows, evaluations = self.rows.size(), 0 if self.evaluations is None else self.evaluations.size()
        return {"rows": rows, "evaluations": evaluations, "step": step + 1}

    def evaluating(self, place: Row) -> None:
        if self.evaluations is not None:
            self.flush()
            write_json(self.evaluating_file, place)

    def evaluation(self, row: Row) -> None:
        self.flush()
        if self.evaluations is not None:
            self.evaluations.write(row)
            self.evaluating_file.unlink(missing_ok=True)

    def close(self) -> None:
        self.losses.read()
        self.rows.close()
        if self.evaluations is not None:
            self.evaluations.close()


class Recorder:
    """Turns the counters of one worker into rows and totals. `clock` is "wall" or "virtual"."""

    def __init__(self, journal: Journal, config: Config, worker: Recorded, per_epoch: int, clock: str) -> None:
        self.journal, self.worker, self.format = journal, worker, RowFormat(config, per_epoch, clock)
        self.config, self.warmup = config, config.warmup_iterations
        self.progress = Progress()
        self.stopped_at: int | None = None  # the step of the evaluation that has ended the run early
        self.recorded_s, self.next_draw = 0.0, self.format.next_row(0, worker.rank)  # of the last row, and the next
        self.recorded: dict[str, float] = dict.fromkeys(COUNTERS, 0)
        self.last_s, self.last_draw = 0.0, 0  # the end of the last iteration
        self.steady_s, self.steady_draws = 0.0, 0  # totals before the last resume, without warm-ups
        self.suspended_s = 0.0  # the time spent suspended before the last resume
        self.lost: Lost = {}
        self.warm_s: float | None = None  # the end of the warm-up
        self._begin_warm_up()
        self.is_behind = False  # the clock was not read in the last step
        self.skips_steps = getattr(worker.clock, "waits_for_gpu", False) and not config.asynchronous
        self.end_s = self.wait_s = self.data_s = 0.0  # these include waiting for messages after the last step

    def state(self) -> Row:
        """Return the state to save in a checkpoint."""
        self.journal.losses.read()
        suspended_s = self.suspended_s + self.worker.clock.suspended_s
        own = {name: getattr(self, name) for name in CHECKPOINTED}
        return own | {"suspended_s": suspended_s, "progress": asdict(self.progress)}

    def load(self, saved: Row) -> None:
        for name in CHECKPOINTED:
            setattr(self, name, saved.get(name, getattr(self, name)))  # an older checkpoint may lack a name
        self.progress = Progress(**saved.get("progress", {}))
        self.steady_s, self.steady_draws = self._steady()
        self._begin_warm_up()

    def _begin_warm_up(self) -> None:
        """Exclude the next iterations from the mean time, because a new process is slower at first."""
        self.warm_at = self.last_draw + self.warmup
        self.warm_s, self.warm_draw = (self.last_s, self.last_draw) if self.warmup == 0 else (None, 0)

    def _steady(self) -> tuple[float, int]:
        """Return the seconds and iterations so far, without warm-ups."""
        if self.warm_s is None:
            return self.steady_s, self.steady_draws
        return self.steady_s + self.last_s - self.warm_s, self.steady_draws + self.last_draw - self.warm_draw

    def step(self) -> None:
        """Record a step. Call this whenever the algorithm yields. On a GPU, only a row makes the host wait."""
        draw = self.worker.step
        ends_warm_up = self.warm_s is None and draw >= self.warm_at
        self.is_behind = self.skips_steps and draw < self.next_draw and not ends_warm_up
        if not self.is_behind:
            self._read_clock()

    def catch_up(self) -> None:
        """Count the steps since the last row. Call this before an evaluation or a checkpoint."""
        if self.is_behind:
            self._read_clock()

    def _read_clock(self) -> None:
        draw, split, self.is_behind = self.worker.step, self.worker.breakdown, False
        self.end_s, self.wait_s, self.data_s = self.worker.clock.now(), split.wait_s, split.data_s
        if self.worker.is_away:
            return
        if draw > self.last_draw:
            self.last_s, self.last_draw = self.end_s, draw
        if self.warm_s is None and draw >= self.warm_at:
            self.warm_s, self.warm_draw = self.end_s, draw
        if draw >= self.next_draw:
            self._write(draw)

    def _write(self, draw: int) -> None:
        totals, loss = self._counters(), None if self.worker.is_away else self.worker.loss
        increases = [round(totals[counter] - self.recorded[counter], 7) for counter in COUNTERS]
        self.recorded, self.recorded_s = totals, self.end_s
        self.next_draw = self.format.next_row(draw, self.worker.rank)
        if not self.journal.is_muted:
            blanks = self.format.blanks(draw, [(self.worker.rank, round(self.end_s, 6), *increases)])
            self.journal.losses.later(loss, partial(self._fill, blanks, draw, None if loss is None else self.worker.lr))
            if self.format.clock == "wall":  # it has just waited for its device, to read the clock
                self.journal.losses.read()
            self.journal.flush(if_due=True)

    def _fill(self, blanks: list[Blank], draw: int, lr: float | None, losses: list[float]) -> None:
        [loss] = losses or [math.nan]
        track(self.lost, "loss", draw, is_lost=bool(losses) and not math.isfinite(loss))
        self.journal.rows.write_lines(filled(blanks, {self.worker.rank: loss}, lr))

    def _counters(self) -> dict[str, float]:
        compute_s = self.end_s - self.wait_s - self.data_s
        bytes_sent = self.worker.breakdown.bytes_sent
        return {"compute_s": compute_s, "wait_s": self.wait_s, "data_s": self.data_s, "bytes_sent": bytes_sent}

    def evaluating(self, draw: int | None = None) -> None:
        """Mark the start of an evaluation for the progress line."""
        self.journal.evaluating(self.format.position(self.worker.step if draw is None else draw))

    def evaluation(self, scores: Row, draw: int | None = None, time_s: float | None = None) -> Row:
        """Record and return the scores, by default at the current step and time."""
        step = self.worker.step if draw is None else draw
        track(self.lost, "iterate", step, is_lost=has_diverged(scores))
        self.journal.evaluation(self.format.evaluation(step, self.end_s if time_s is None else time_s, scores))
        return scores if self.stopped_at is None else scores | {"stopped_at": self.stopped_at}

    def must_stop(self, scores: Row, step: int) -> bool:
        """Return whether the run ends early, with this evaluation."""
        if reason := self.progress.ending(self.config, scores):
            track(self.lost, "growth", step, is_lost=reason == "growth")
            self.stopped_at = step
        return self.stopped_at is not None

    def totals(self) -> list[float]:
        """Return this worker's row for the summary. It has NaN for an unknown time, and inf if it never diverged."""
        steady_s, draws = self._steady()
        if draws:
            iteration_s = steady_s / draws
        elif self.format.clock == "wall":  # the run ended during its warm-up
            iteration_s = math.nan
        else:
            iteration_s = self.last_s / max(self.last_draw, 1)
        suspended_s, diverged_at = self.state()["suspended_s"], min(self.lost.values(), default=math.inf)
        return [self.end_s, iteration_s, self.last_draw, *self._counters().values(), suspended_s, diverged_at]

    def close(self) -> None:
        if self.end_s > self.recorded_s:  # steps since the last row, or messages collected at the end
            self._write(self.worker.step)
