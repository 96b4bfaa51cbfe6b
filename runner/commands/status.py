"""`experiments status`: describes runs from SLURM's queue and the ends of their files. 1,000 runs take a second."""

import math
import os
import re
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.launchers.queue import Job
from distsgd.runner.launchers.tail import Tail
from distsgd.runner.report.formats import Cell, Column, Table
from distsgd.runner.request.request import Setting
from distsgd.runner.runs import configured
from distsgd.runner.runs.divergence import has_diverged
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.metrics import duration, score_key
from distsgd.runner.runs.order import natural_order, shorten
from distsgd.runner.runs.run import ACTIVE, Run
from distsgd.runner.runs.throughput import speed_so_far
lazy from distsgd.runner.launchers import jobs

TAIL_BYTES = 4096  # enough for more than ten rows
IN_TITLE = ("algorithm", "nodes", "gpus_per_node", "seed", "experiment", "launcher", "results_dir")
STOPPED = ("failed", "interrupted")
EXPLAINED = (*STOPPED, "unknown")  # "unknown" means that SLURM has no record of the job
UNDER_WAY = (*ACTIVE, "suspended", "unknown")
MOST_REASONS = 20
COLUMNS = (
    Column("status", "status"),
    Column("group", "experiment", spare=8),
    Column("identity", "identity"),
    Column("run", "run", wraps=True),
    Column("job", "job", spare=3),
    Column("where", "nodes or queue", spare=5),
    Column("present", "workers present", spare=2),
    Column("epoch", "epoch", "count"),
    Column("time", "time", "count", spare=6),
    Column("left", "left", "count", spare=1),
    Column("speed", "speed", spare=4),
    Column("job_left", "job's limit", "count", spare=7),
    Column("restarts", "restarts", "count", spare=4),
    Column("top1", "top-1 (%)", "accuracy", spare=2),
    Column("loss", "loss", "number", spare=2),
)


def describe(runs: Sequence[Run], queue: Mapping[Path, Job]) -> list[Row]:
    """Return one row per run, with the keys of the JSON output. A title shows the overrides that not all runs share."""
    typed = {run.folder: _overrides(run) for run in runs}
    common = set.intersection(*map(set, typed.values())) if typed else set()
    rows = [_row(run, queue.get(run.folder), [key for key in typed[run.folder] if key not in common]) for run in runs]
    return sorted(rows, key=lambda row: [natural_order(row[key]) for key in ("group", "run", "identity")])


def _overrides(run: Run) -> list[str]:
    with suppress(OSError):
        return [line for line in RunFolder(run.folder).overrides() if Setting.of(line).key not in IN_TITLE]
    return []


def title(values: Row) -> str:
    nodes, gpus = values.get("nodes"), values.get("gpus_per_node") or 1
    size = f"{nodes} node{'' if nodes == 1 else 's'}{f' x {gpus}' if gpus != 1 else ''}"
    return f"{values.get('method', '?')} {size} seed {values.get('seed')}"


def _row(run: Run, job: Job | None, overrides: Sequence[str]) -> Row:
    values, status = run.values, "being prepared" if run.status == "unknown" else run.status
    where, reason = run.state.get("nodes"), run.state.get("reason")
    if job and status in ACTIVE:  # after a requeue, state.json lags behind the queue
        status = job.status
    if job and job.status != "unknown":
        where = job.reason if job.waiting else job.nodes
    elif job and status == "unknown":
        reason = job.reason
    judged_by = values.get("judged_by") or "top1"
    row = {
        "status": status,
        "group": run.group,
        "identity": run.identity,
        "run": " ".join([title(values), *overrides]),
        "job": (RunFolder(run.folder).job() or {}).get("job") if run.submitted else None,
        "where": where,
        "present": None,
        "epoch": None if run.summary is None else values.get("epochs"),
        "epochs": values.get("epochs"),
        "clock": values.get("clock"),
        "time_s": values.get("training_time_s"),
        "left_s": None,
        "speed": None,
        "job_left": job.left if job and status == "running" else None,
        "restarts": run.state.get("restarts") or 0,
        **{kind: values.get(kind) if kind == judged_by else None for kind in ("top1", "loss")},
        "reason": next(iter(str(reason or "").strip().splitlines()), None) if status in EXPLAINED else None,
        "log": _failure_log(run) if status in STOPPED else None,
        "folder": str(run.folder),
    }
    if run.summary is None:
        _add_progress(row, run, judged_by)
    return row


def _add_progress(row: Row, run: Run, judged_by: str) -> None:
    """Fill in an unfinished run's latest score and epoch, and its remaining time at the speed so far."""
    files = RunFolder(run.folder)
    if row["status"] == "running" and (present := Rendezvous(run.folder).present()):
        first, workers = present[0], run.values.get("workers") or 0
        absent = shorten([rank for rank in range(workers) if rank not in present])
        row["present"] = f"{len(present)} of {workers}" + (f" (away: {absent})" if len(present) < workers else "")
    else:
        first = 0
        with suppress(OSError):  # only the run's owner may read team/
            first = min(Rendezvous(run.folder).newest().members, default=0)  # rank 0 may have left long ago
    if evaluations := tail(files.evaluations_file):
        score = evaluations[-1].get(score_key(judged_by, run.values.get("evaluated_model")))
        row[judged_by] = math.nan if has_diverged(evaluations[-1]) else score
    rows = tail(files.rows_file(first * gpus_per_worker(run)))
    if records := [record for record in (*rows, *evaluations) if "step" in record]:
        last = max(records, key=lambda record: record["step"])
        row |= {key: last.get(key) for key in ("epoch", "time_s", "clock")}
    if row["status"] == "running" and row["clock"] == "wall":
        with suppress(LookupError, TypeError, ValueError, ZeroDivisionError):  # too few rows, or a damaged file
            rate = (rows[-1]["samples"] - rows[0]["samples"]) / (rows[-1]["time_s"] - rows[0]["time_s"])
            row["speed"] = speed_so_far(files, configured.whole(files.config_file), rate)
    if row["status"] == "running" and row["epoch"] and row["epochs"]:
        with suppress(ValueError):  # state.json has no valid time
            wall_s = row["time_s"]
            if row["clock"] == "virtual":
                wall_s = max(0.0, time.time() - datetime.fromisoformat(str(run.state.get("updated"))).timestamp())
            row["left_s"] = None if wall_s is None else wall_s * max(0.0, row["epochs"] - row["epoch"]) / row["epoch"]


def gpus_per_worker(run: Run) -> int:
    """Return the number of processes of each worker. The rendezvous counts workers, but rows and logs count ranks."""
    nodes, gpus, workers = (run.values.get(key) or 1 for key in ("nodes", "gpus_per_node", "workers"))
    return int(gpus) if workers == nodes else 1


def tail(path: Path) -> list[Row]:
    """Return the last complete rows of a .jsonl file."""
    return Tail(path, new_only=True, last_bytes=TAIL_BYTES).new()


def first_rank(run: Run) -> int | None:
    """Return the rank that failed first. Older runs name it only in the text of their reason."""
    named = re.match(r".*?\branks? (\d+)", str(run.state.get("reason")))
    rank = run.state.get("rank", named and named[1])
    return None if rank is None else int(rank)


def job_log(run: Run) -> Path | None:
    return jobs.errors(run.folder, job) if (job := jobs.of(run.folder)) else None


def _failure_log(run: Run) -> str | None:
    rank = first_rank(run)
    if rank is None and run.submitted and (log := job_log(run)):
        return str(log)
    log = RunFolder(run.folder).log_file(rank or 0)
    return str(log) if log.exists() else None


def table(rows: Sequence[Row], *, raw: bool = False) -> Table:
    """Return the rows as a table for people, or with `raw` values for programs."""
    if raw:
        texts = {key for row in rows for key, value in row.items() if isinstance(value, str)}
        columns = [Column(key, key, "text" if key in texts else "number") for key in rows[0]]
        return Table("", columns, [[Cell(value) for value in row.values()] for row in rows])
    shown = [for_people(row) for row in rows]
    keys = {"epoch", "time", *(key for row in shown for key in row if row[key])}
    if len({row["group"] for row in rows}) == 1 or all(row["run"].startswith(f"{row['group']} ") for row in rows):
        keys.discard("group")  # the column would add nothing
    columns = [column for column in COLUMNS if column.key in keys]
    cells = [[Cell(row[column.key]) for column in columns] for row in shown]
    return Table("", columns, cells, [*_reasons(rows), summary(row["status"] for row in rows)])


def for_people(row: Row) -> Row:
    epoch, epochs, virtual = row["epoch"], row["epochs"], " virtual" if row["clock"] == "virtual" else ""
    total = round(epochs, 2) if isinstance(epochs, float) else epochs
    return row | {
        "epoch": f"{epoch:.1f}/{total}" if isinstance(epoch, float) else f"{epoch}/{total}" if epoch else None,
        "time": None if row["time_s"] is None else duration(row["time_s"]) + virtual,
        "left": None if row["left_s"] is None else duration(row["left_s"]),
        "where": f"({row['where']})" if row["status"] == "queued" and row["where"] else row["where"],
        "restarts": row["restarts"] or None,
    }


def _reasons(rows: Sequence[Row]) -> Iterator[str]:
    """Yield the lines that say why runs stopped and which logs to read."""
    stopped = [row for row in rows if row["status"] in EXPLAINED]
    for row in stopped[:MOST_REASONS]:
        yield f"{row['identity']} {row['status']}: {row['reason'] or 'no reason given'}"
        if row["log"] and row["status"] == "failed":
            yield f"    {os.path.relpath(row['log'])}"
    if len(stopped) > MOST_REASONS:
        yield f"... and {len(stopped) - MOST_REASONS} more; use --where status=failed, or --format json to see all"
    if stopped:
        yield ""


def summary(statuses: Iterable[str]) -> str:
    """Return a line such as `3 running, 2 queued, 1 failed`."""
    counts = Counter(statuses)
    order = ["running", "suspended", "queued", "being prepared", "unknown", "failed", "interrupted", "finished"]
    return ", ".join(f"{counts[status]} {status}" for status in order if counts[status]) or "no runs"
