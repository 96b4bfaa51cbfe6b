"""Reuses the losses and scores of a simulated run for runs that differ from it only in their cluster.

A synchronous method computes the same numbers on any links. So the later run skips training and simulates only the
timing, with zero gradients. Methods that read their losses or check whether a message has arrived always train. So
does a user's own code, because its messages might depend on the numbers.
"""

import contextlib
import hashlib
import json
import math
import os
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace

import torch

from distsgd.algorithms.worker import Plus, Vector
from distsgd.runner.cluster.make import is_predictable
from distsgd.runner.runs.files import Row, read_json, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.identity import VIRTUAL_GROUPS, content
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.evaluate import Snapshots
from distsgd.runner.simulator.gradients.sources import NoGradients, Work

POSITION = ("step", "epoch", "samples", "time_s", "clock")  # the keys of an evaluation that are not scores


class CachedResult(NoGradients):
    """The losses and scores of a finished run. It replaces both the source of gradients and the evaluator."""

    def __init__(self, rows: Sequence[Row], evaluations: Sequence[Row], gpus_per_worker: int = 1) -> None:
        self.losses = {(row["worker"], row["step"]): row["loss"] for row in rows}
        self.scores = [{key: value for key, value in row.items() if key not in POSITION} for row in evaluations]
        self.remaining, self.gpus_per_worker = iter(self.scores), gpus_per_worker

    def loss(self, worker: int, draw: int) -> float:
        recorded = self.losses.get((worker, draw + 1))
        return math.nan if recorded is None else recorded

    def begin(self, x: Vector, ranks: Sequence[int], slot: int, draw: int, plus: Plus | None = None) -> Work:
        loss = x.new_tensor(self.loss(ranks[0] // self.gpus_per_worker, draw))
        gradients = [loss] * len(ranks), [torch.zeros_like(x) for _ in ranks]
        return SimpleNamespace(result=lambda: gradients)

    def evaluate(self, workers: Snapshots, server_shards: list[Vector], last: bool) -> Row:
        sent = self.gpus_per_worker * sum(snapshot.bytes_sent for snapshot in workers.values()) / len(workers)
        return next(self.remaining) | {"bytes_sent": round(sent)}


def _index_file(config: Config, folder: Path, engine: str) -> Path | None:
    """Return the file that points to a run with the same numbers, or None if they cannot be shared."""
    if not is_predictable(config) or config.is_federated:
        return None
    environment = read_json(RunFolder(folder).environment_file)
    if not environment or environment["dirty"]:  # uncommitted code has no version to compare
        return None
    versions = {key: value for key, value in environment.items() if key not in ("dirty", "command", "working_folder")}
    settings = {key: value for key, value in content(config).items() if key not in VIRTUAL_GROUPS}
    text = json.dumps([settings, versions, config.record_every, engine], sort_keys=True)
    return Path(config.results_dir).expanduser() / ".learnt" / hashlib.sha256(text.encode()).hexdigest()[:16]


def keep(config: Config, folder: Path, engine: str) -> None:
    """Offer a finished run for reuse."""
    summary = RunFolder(folder).summary()
    is_whole = summary and summary["diverged_at"] is None and "stopped_at" not in summary
    if is_whole and (index := _index_file(config, folder, engine)):
        with contextlib.suppress(OSError):  # reuse only saves time, and the folder may belong to another user
            index.parent.mkdir(exist_ok=True)
            place = os.path.relpath(folder, index.parent.parent)
            write_json(index, {"folder": place, "checksum": _checksum(index, _records(folder))})


def _records(folder: Path) -> list[bytes]:
    return [RunFolder(folder).rows_file(0).read_bytes(), RunFolder(folder).evaluations_file.read_bytes()]


def _checksum(index: Path, records: list[bytes]) -> str:
    """Tie the records, as the run wrote them, to the key under which they are offered."""
    return hashlib.sha256(b"\0".join([index.name.encode(), *records])).hexdigest()


def find(config: Config, folder: Path, engine: str) -> CachedResult | None:
    """Load an undamaged run with the same numbers, if there is one, and name it in this run's environment.json."""
    if config.rerun or config.save_model:  # a cached result has no weights
        return None
    if (index := _index_file(config, folder, engine)) is None or not (offer := read_json(index)):
        return None
    other = index.parent.parent / str(offer.get("folder"))
    try:
        records = _records(other)
    except OSError:  # there is no such run, or it was deleted
        return None
    if _checksum(index, records) != offer.get("checksum"):
        return None
    file = RunFolder(folder).environment_file
    write_json(file, (read_json(file) or {}) | {"learnt_in": other.name})
    rows, evaluations = ([*map(json.loads, each.splitlines())] for each in records)
    return CachedResult(rows, evaluations, config.gpus_per_worker)
