"""`experiments wait`: shows bars on a terminal, and otherwise prints a line whenever a run's status changes."""

import contextlib
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

lazy from rich.console import Console
lazy from rich.progress import BarColumn, Progress, TextColumn
lazy from rich.table import Column

from distsgd.runner.commands.options import ASK_SLURM_S, settled
from distsgd.runner.commands.status import EXPLAINED, UNDER_WAY, describe, for_people, summary
from distsgd.runner.launchers.queue import Job
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.finding import read_run
from distsgd.runner.runs.metrics import score_written
from distsgd.runner.runs.run import ACTIVE, Run

POLL_S = 1.0
MOST_BARS = 8
WIDE = 100  # a terminal with fewer columns shows only text
TIMED_OUT = 124  # the exit status of timeout(1)


def wait(runs: Sequence[Run], queue: Mapping[Path, Job], timeout_s: float | None) -> int:
    """Wait until no run can still be queued or running, and return the command's exit status."""
    started = asked_slurm = time.monotonic()
    with _bars() if sys.stdout.isatty() else contextlib.nullcontext(View()) as view:
        while True:
            rows = describe(runs, queue)
            view.show(rows)
            if not any(row["status"] in UNDER_WAY for row in rows):
                break
            if timeout_s is not None and time.monotonic() - started >= timeout_s:
                print(f"after {timeout_s:g} s: {summary(view.statuses.values())}")
                return TIMED_OUT
            time.sleep(POLL_S)
            runs = list(filter(None, map(_read_again, runs)))
            if time.monotonic() - asked_slurm >= ASK_SLURM_S:
                runs, queue = settled(runs)
                asked_slurm = time.monotonic()
    print(summary(view.statuses.values()))
    return 0 if all(row["status"] == "finished" for row in rows) else 1


def _read_again(run: Run) -> Run | None:
    try:
        return read_run(run) if run.status in ACTIVE else run
    except FileNotFoundError:  # a launcher has set the folder aside and is about to create it again
        return run if run.folder.parent.exists() else None


class View:
    """Reports each change of a run's status."""

    def __init__(self) -> None:
        self.statuses: dict[str, str] = {}

    def show(self, rows: Sequence[Row]) -> None:
        for row in rows:
            if self.statuses.get(row["folder"]) != row["status"]:
                self._report(row)
        self.statuses = {row["folder"]: row["status"] for row in rows}

    def _report(self, row: Row) -> None:
        print(f"{time.strftime('%H:%M:%S')}  {row['identity']}  {row['run']}: {words(row)}", flush=True)


class Bars(View):
    """Draws one bar for all runs together, and one for each running run."""

    def __init__(self, progress: Any) -> None:
        super().__init__()
        self.progress, self.all = progress, progress.add_task("", words="")
        self.slots = [progress.add_task("", words="", visible=False) for _ in range(MOST_BARS)]

    def show(self, rows: Sequence[Row]) -> None:
        super().show(rows)
        ended = sum(row["status"] not in UNDER_WAY for row in rows)
        self.progress.update(self.all, total=len(rows), completed=ended, description=summary(self.statuses.values()))
        running = [row for row in rows if row["status"] == "running"]
        for slot, row in zip(self.slots, running, strict=False):
            self.progress.update(slot, total=row["epochs"], completed=row["epoch"] or 0)
            self.progress.update(slot, visible=True, description=row["run"], words=pace(row))
        for slot in self.slots[len(running) :]:
            self.progress.update(slot, visible=False)

    def _report(self, row: Row) -> None:
        if row["status"] in EXPLAINED:
            self.progress.console.print(f"{row['run']}: {words(row)}", markup=False)


@contextlib.contextmanager
def _bars() -> Iterator[View]:
    console = Console(highlight=False)
    title = TextColumn("{task.description}", markup=False, table_column=Column(no_wrap=True, ratio=1))  # is cut first
    bar = [BarColumn(bar_width=16)] if console.width >= WIDE else []
    progress = Progress(title, *bar, TextColumn("{task.fields[words]}", markup=False), console=console, expand=True)
    with progress:
        yield Bars(progress)


def pace(row: Row) -> str:
    """Describe a run's progress, such as `epoch 3.2/10  top-1 91.2 %  8.7 min left`."""
    shown = for_people(row)
    epoch = f"epoch {shown['epoch']}" if shown["epoch"] else "starting"
    return "  ".join(filter(None, [epoch, _score(row, 1), shown["left"] and f"{shown['left']} left"]))


def _score(row: Row, places: int) -> str | None:
    kind = "top1" if row.get("loss") is None else "loss"
    return None if row[kind] is None else score_written(kind, row[kind], places)


def words(row: Row) -> str:
    """Describe a run's status in a few words."""
    if row["status"] == "queued":
        job = f" as job {row['job']}" if row["job"] else ""
        return f"queued{job}" + (f" ({row['where']})" if row["where"] else "")
    if row["status"] == "running":
        return f"running  {pace(row)}" + (f"  on {row['where']}" if row["where"] else "")
    if row["status"] == "finished" and (score := _score(row, 2)):
        return f"finished, {score}"
    return f"{row['status']}: {row['reason']}" if row["reason"] else str(row["status"])
