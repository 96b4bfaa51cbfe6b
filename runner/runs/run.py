"""A run as its folder tells it: its status, its summary, its evaluations; or what of it cannot be read."""

import json
import math
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

from distsgd.runner.identity import PROVENANCE, method, named_today
from distsgd.runner.machine.locks import deserted, lock_file
from distsgd.runner.runs import configured
from distsgd.runner.runs.divergence import diverged_since, has_diverged, without_scores
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.metrics import METRICS, score_key
from distsgd.runner.runs.order import is_number, shorten
from distsgd.runner.text import read_text

STATUSES = ("queued", "running", "finished", "failed", "interrupted")
ACTIVE = ("queued", "running")
DESERTED = "its launcher was killed, or its machine went down; the same command takes it up again"
NEVER_STARTED = "stopped before its processes started; the same command runs it again"
_OF_A_STUDY = re.compile(r"/(?:tuning_)?(paper|virtual|laptop)$")
"""Among experiments; its group is the scale: see `runner.studies`."""
# What a summary must hold where it holds it at all; null is always allowed, other keys are nobody's business here.
_TEXTS = (
    *("algorithm", "variant", "settings", "experiment", "topology"),
    *("dataset", "model", "problem", "launcher", "clock", "cluster", "cost", "failures", "time_as_for", "batch_norm"),
    *("evaluated_model", "judged_by"),
)
COUNTS = ("nodes", "gpus_per_node", "workers", "batch_size", "global_batch_size", "seed")
_IF_KNOWN = ("optimizer", "schedule", "sampling", "data", *PROVENANCE)
_NUMBERS = ("epochs", *METRICS)


@dataclass(frozen=True)
class Run:
    """One run's folder. `summary` is there exactly when the run is finished and its summary can be read.

    `status` is one of STATUSES, or "corrupt" (its files cannot be read), "foreign" (no run at all) or "unknown" (no
    state yet). `problem` says what could not be read; a run with both a summary and a problem can still be reported.
    """

    folder: Path
    group: str  # the folder's path below runs/: the experiment or the algorithm
    status: str
    state: dict[str, Any] = field(default_factory=dict)
    summary: dict[str, Any] | None = None
    problem: str | None = None
    submitted: bool = False  # as a job of SLURM

    @property
    def unsettled(self) -> bool:
        """Whether its job may be over, or in the queue again, without its records saying so."""
        return self.submitted and self.status in (*ACTIVE, "interrupted")

    @property
    def identity(self) -> str:
        """The run's identity, which is its folder's name."""
        return self.folder.name

    @property
    def readable(self) -> bool:
        """Whether it is a run whose own files can be read, finished or not."""
        return self.status not in ("corrupt", "foreign")

    @property
    def timing_only(self) -> bool:
        """Whether it is finished and had nothing to evaluate: a virtual run with problem=none."""
        return self.summary is not None and self.summary.get("clock") == "virtual" and not self.summary.get("dataset")

    @cached_property
    def values(self) -> dict[str, Any]:
        """What a filter, a row or a column can ask for: the summary, or else the configuration, and what follows."""
        if self.summary is not None:  # older ones name neither the problem nor the model evaluated
            values = {"problem": "none" if self.timing_only else "supervised"} | self.summary
            values["evaluated_model"] = values.get("evaluated_model") or "mean"
            values["diverged_at"] = self._diverged_at()
            if values["diverged_at"] is not None:
                values = without_scores(values)
            values |= own_scores(values)
        else:
            found = configured.as_summarised(RunFolder(self.folder).config_file)
            values = {key: found.get(key) for key in (*_TEXTS, *COUNTS, "epochs") if is_scalar(found.get(key))}
            values |= {key: found[key] for key in _IF_KNOWN if isinstance(found.get(key), str)}
        algorithm = str(values.get("algorithm") or "?")
        variant = "" if values.get("variant") is None else named_today(algorithm, values["variant"])
        values |= {"identity": self.identity, "status": self.status, "group": self.group}
        values |= {"variant": variant, "method": method(algorithm, variant)}
        of_a_study = _OF_A_STUDY.search(values.get("experiment") or "")
        values["scale"] = of_a_study[1] if of_a_study else None
        total = values.get("training_time_s")
        for part in ("compute", "wait", "data"):
            seconds = values.get(f"{part}_s")
            values[f"{part}_share"] = seconds / total if seconds is not None and total else None
        return {key: value if is_scalar(value) else json.dumps(value, sort_keys=True) for key, value in values.items()}

    def _diverged_at(self) -> int | None:
        """The step since which it had; of older summaries, its evaluations tell."""
        summary = self.summary or {}
        if "diverged_at" in summary or not has_diverged(summary):
            return summary.get("diverged_at")
        return diverged_since(read_evaluations(self)[0]) or summary.get("iterations") or 0


def own_scores(values: dict[str, Any]) -> dict[str, float | None]:
    """What a run's own model comes to, of a summary or an evaluation that says which model that is.

    Perplexity is exp(loss), and bits per byte compare what was cut into other tokens: see Gao et al. 2020 (the Pile).
    """
    top1, loss = (values.get(score_key(kind, values.get("evaluated_model"))) for kind in ("top1", "loss"))
    found = {"top1": top1, "loss": loss}
    if values.get("judged_by") == "loss" and isinstance(loss, int | float):
        found["perplexity"] = math.exp(min(loss, 700.0))
        if values.get("bytes_per_token"):
            found["bits_per_byte"] = loss / math.log(2) / values["bytes_per_token"]
    return found


def read_evaluations(run: Run) -> tuple[list[dict[str, Any]], str | None]:
    """Return the rows of evaluations.jsonl in order of epoch, and what was wrong with it.

    Where an epoch occurs twice the last row counts. A line that is no JSON object with a number as `epoch`, and numbers
    or null beside the clock's name, is skipped; the second value then names the file and the lines.
    """
    path = RunFolder(run.folder).evaluations_file
    try:
        content = path.read_bytes()
        lines = (read_text(path).encode() if content[:1] in (b"\xff", b"\xfe") else content).splitlines()
    except OSError as error:
        return [], f"{path}: {error.strerror}"
    rows, bad = {}, []
    for number, line in enumerate(lines, 1):
        try:
            row = json.loads(line)
            if not isinstance(row, dict) or not _is_evaluation(row):
                raise ValueError
        except (ValueError, RecursionError):
            if line.strip():
                bad.append(str(number))
            continue
        rows[float(row["epoch"])] = row
    ordered = [rows[epoch] for epoch in sorted(rows)]
    if bad:
        return ordered, f"{path}: skipped line {shorten(bad)}, not an evaluation"
    return ordered, None if ordered else f"{path}: no evaluation in it"


def read(folder: Path, group: str, inside: Iterable[str]) -> Run:
    state, problem = _read_object(RunFolder(folder).state_file) if "state.json" in inside else ({}, None)
    if "summary.json" in inside:
        summary, trouble = _read_object(RunFolder(folder).summary_file)
        trouble = trouble or _wrong_in(summary, RunFolder(folder).summary_file)
        if trouble:
            return Run(folder, group, "corrupt", state, problem=trouble)
        return Run(folder, group, "finished", state, summary, problem, submitted="job.json" in inside)
    status, submitted = state.get("status", "unknown"), "job.json" in inside
    if problem is None and (not isinstance(status, str) or status == "finished"):
        problem = f"{folder}: state.json says {status!r}, but there is no summary.json"
    # A job needs no launcher any more.
    if problem is None and status in ACTIVE and not submitted and deserted(folder):
        status, state = "interrupted", state | {"reason": DESERTED}
    # A launcher makes log/ first, and holds the lock until it has written a state.
    if "state.json" not in inside and "log" in inside and (deserted(folder) or not lock_file(folder).exists()):
        status, state = "interrupted", {"reason": NEVER_STARTED}
    return Run(folder, group, "corrupt" if problem else status, state, problem=problem, submitted=submitted)


def _read_object(path: Path) -> tuple[dict[str, Any], str | None]:
    try:
        value = json.loads(path.read_bytes())
    except OSError as error:
        return {}, f"{path}: {error.strerror}"
    except (ValueError, RecursionError) as error:
        return {}, f"{path}: no valid JSON ({error})"
    return (value, None) if isinstance(value, dict) else ({}, f"{path}: not a JSON object")


def _wrong_in(summary: dict[str, Any], path: Path) -> str | None:
    if not isinstance(summary.get("algorithm"), str):
        return f"{path}: not the summary of a run, it names no algorithm"
    if (identity := summary.get("identity") or path.parent.name) != path.parent.name:
        return f"{path}: the summary of run {identity}, in a folder of another name"
    for keys, fits, kind in (
        (_TEXTS, _is_text, "text"),
        (COUNTS, _is_count, "a whole number"),
        (_NUMBERS, is_number, "a number"),
        (("staleness",), _is_histogram, "counts by age such as 0:120,1:30"),
    ):
        for key in keys:
            value = summary.get(key)
            if value is not None and not fits(value):
                return f"{path}: {key} is {value!r}, not {kind}"
    return None


def is_scalar(value: Any) -> bool:
    return value is None or isinstance(value, str | int | float | bool)


def _is_text(value: Any) -> bool:
    return isinstance(value, str)


def _is_histogram(value: Any) -> bool:
    return isinstance(value, str) and re.fullmatch(r"(\d+:\d+(,\d+:\d+)*)?", value) is not None


def _is_count(value: Any) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


def _is_evaluation(row: dict[str, Any]) -> bool:
    values = [value for key, value in row.items() if key != "clock" and value is not None]
    return all(map(is_number, values)) and row.get("epoch") is not None and math.isfinite(row["epoch"])
