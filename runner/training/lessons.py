"""What a virtual run has learnt, for runs that differ in the cluster alone: of these only the times are new.

A synchronous method computes the same numbers on any links, unless it looks whether something has arrived. So where a
finished run beside it has all else in common, a run takes losses and scores from there. The rest is simulated as ever,
with gradients of zeros: the same messages at the same times as if it had trained. A method that looks at its losses
trains; so does whatever is made of the user's own code, for what that sends might follow from the numbers.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import math
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch

from distsgd.algorithms.worker import Vector
from distsgd.runner.config import select
from distsgd.runner.identity import VIRTUAL_GROUPS, content
from distsgd.runner.runs.files import Row, read_json, write_json, write_text
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runtimes.gradients import Gradients, NoGradients, Source, Work
from distsgd.runner.schema import Config
from distsgd.runner.training.virtual_evaluation import Evaluator, Snapshot

PLACE = ("step", "epoch", "samples", "time_s", "clock")
"""What a row says of when it was."""


def key_of(config: Config, folder: Path) -> str | None:
    """What the numbers of a run follow from, hashed; None where they may follow from the time too."""
    losing = any(select(config, f"cluster.{link}.loss") for link in ("inter", "intra"))
    by_user = config.code
    if config.asynchronous or config.problem.batched or config.failures["plan"] or losing or by_user:
        return None  # which gradients are computed together follows from the time as well
    made_by = read_json(RunFolder(folder).environment_file) or {"dirty": True}
    if made_by.pop("dirty"):
        return None  # by code that nothing tells from earlier one
    made_by.pop("command")
    made_by.pop("working_folder", None)
    of = {key: value for key, value in content(config).items() if key not in VIRTUAL_GROUPS}
    text = json.dumps([of, made_by, config.record_every], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _note_of(config: Config, key: str) -> Path:
    """Where it is said, from results_dir on, which run has learnt that."""
    return Path(config.results_dir).expanduser() / ".learnt" / key


def keep(config: Config, folder: Path) -> None:
    """Let later runs find what this one, which has finished, has learnt."""
    summary = RunFolder(folder).summary()
    if summary and summary["diverged_at"] is None and (key := key_of(config, folder)):
        note = _note_of(config, key)
        with contextlib.suppress(OSError):  # the note only saves time, and its folder may be another user's
            note.parent.mkdir(exist_ok=True)
            write_text(note, os.path.relpath(folder, note.parent.parent))


def find(config: Config, folder: Path) -> Lesson | None:
    """What another run has learnt that this one would."""
    if config.rerun or (key := key_of(config, folder)) is None:
        return None
    try:
        note = _note_of(config, key)
        other = RunFolder(note.parent.parent / note.read_text())
        if other.summary() is None:
            return None
        rows, evaluations = (
            [json.loads(line) for line in file.read_text().splitlines()]
            for file in (other.rows_file(0), other.evaluations_file)
        )
    except (OSError, ValueError):  # it has been deleted, or edited
        return None
    environment = read_json(RunFolder(folder).environment_file) or {}
    write_json(RunFolder(folder).environment_file, environment | {"learnt_in": other.path.name})
    return Lesson(rows, evaluations)


class Lesson:
    """The losses and scores of a run."""

    def __init__(self, rows: Sequence[Row], evaluations: Sequence[Row]) -> None:
        self.losses = {(row["worker"], row["step"]): row["loss"] for row in rows}
        self.scores = [{key: value for key, value in row.items() if key not in PLACE} for row in evaluations]


class Told(Evaluator):
    """Knows the scores already."""

    def __init__(self, lesson: Lesson, gpus_per_worker: int) -> None:
        self.scores, self.gpus_per_worker = iter(lesson.scores), gpus_per_worker

    def snapshot(self, worker: Any, x: Vector) -> Snapshot:
        return Snapshot(x, [], None, worker.split.bytes_sent)

    def evaluate(self, workers: dict[int, Snapshot], centre: dict[int, Vector], last: bool = False) -> Row:
        sent = self.gpus_per_worker * sum(there.bytes_sent for there in workers.values()) / len(workers)
        return next(self.scores) | {"bytes_sent": round(sent)}


class Zeros(NoGradients):
    """Gradients of zeros, with the losses as they were where a row has them.

    Args:
        instead: of this source.
    """

    def __init__(self, lesson: Lesson, instead: Source, gpus_per_worker: int) -> None:
        self.losses, self.instead, self.gpus_per_worker = lesson.losses, instead, gpus_per_worker

    def begin(self, x: Vector, ranks: Sequence[int], slot: int, draw: int) -> Work:
        loss = self.losses.get((ranks[0] // self.gpus_per_worker, draw + 1))
        known = x.new_tensor(math.nan if loss is None else loss)
        return Known(([known] * len(ranks), [torch.zeros_like(x) for _ in ranks]))

    def close(self) -> None:
        self.instead.close()


class Known:
    """Gradients that are there."""

    def __init__(self, gradients: Gradients) -> None:
        self.gradients = gradients

    def result(self) -> Gradients:
        return self.gradients
