"""Cells of a command line handed to SLURM: each in a folder of its own, one job array per shape of resources.

Nobody waits for them here. What is queued or running is skipped, like what is finished; what failed, was interrupted
or is missing is submitted.
"""

from __future__ import annotations

import json
import re
import secrets
import shlex
import signal
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from rich.console import Console

from distsgd.runner.configuration.slurm_settings import parameters
from distsgd.runner.errors import ConfigError, LimitError, SubmissionError, UnreachableError
from distsgd.runner.launchers import jobs, queue, sbatch, slurm_environment, snapshot
from distsgd.runner.launchers.planned_runs import beginning, finished_before, headings, open_folder, say, title
from distsgd.runner.launchers.slurm_task import AGAIN, SlurmTask
from distsgd.runner.machine import locks
from distsgd.runner.machine.open_files import allow_many
from distsgd.runner.machine.slurm import why_no_slurm
from distsgd.runner.runs.files import write_json
from distsgd.runner.runs.folder import RunFolder, run_folder
from distsgd.runner.runs.run import ACTIVE
from distsgd.runner.schema import Cell, Config

MOST_CELLS = 500
"""Of one array: SLURM's own limit (MaxArraySize) is 1,001 by default, and each cell's lock is an open file."""
MOST_NAMED = 20
"""Of those that are not submitted."""
TEARDOWN = [
    "status=$?",
    f'if [ -e "${AGAIN}" ]; then',
    "  cell=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}",  # one has the id of the whole array
    f'  rm "${AGAIN}"; said=$(scontrol requeue "${{cell:-$SLURM_JOB_ID}}" 2>&1) && exit',
    '  echo "distsgd: job $SLURM_JOB_ID is not queued again: $said" >&2; status=1',
    "fi",
    'echo "distsgd: job $SLURM_JOB_ID ends" >&2',
    "exit $status",
]
"""What the batch script does after its tasks: queue the job again if they ask for it, else say that it is over."""


@dataclass
class Placed:
    """A cell, and the folder that it goes to."""

    config: Config
    overrides: list[str]
    heading: str
    folder: Path

    @property
    def results_dir(self) -> Path:
        return Path(self.config.results_dir).expanduser().absolute()

    @property
    def shape(self) -> str:
        """Equal for cells that can share an array."""
        return json.dumps([parameters(self.config), self.config["launcher"], str(self.results_dir)], sort_keys=True)


def submit(cells: list[Cell], console: Console) -> int:
    """Submit what is not finished, queued or running, and say how to follow it.

    Returns:
        The exit status: 0, or 1 where SLURM did not take a job: it takes no more at present, or has changed its mind.

    Raises:
        ConfigError: SLURM would not take one of the jobs; none is submitted.
    """
    allow_many()  # each cell's lock is an open file
    every = _placed(cells)
    there = jobs.settle(cell.folder for cell in every)
    arrays = _arrays([cell for cell in every if not _skipped(cell, console, there)])
    for array in arrays:
        _check(array, _place(array))
    failures = sum(not _submit(array, console) for array in arrays)
    if submitted := [cell for array in arrays for cell in array if jobs.of(cell.folder)]:
        last = submitted[-1]
        where = (
            ""
            if last.results_dir == Path("results").absolute()
            else f" --results-dir {shlex.quote(str(last.results_dir))}"
        )
        say(console, f"follow: experiments status{where}, experiments logs {last.folder.name}{where}")
    return 1 if failures else 0


def _check(array: list[Placed], place: Path) -> str:
    """What SLURM says of an array.

    Raises:
        ConfigError: it would take none of its cells.
    """
    try:
        return sbatch.check(*_request(array, place))
    except UnreachableError:
        raise
    except ConfigError as error:
        if len(array) == 1:
            raise
        sbatch.check(*_request(array[:1], place))
        return f"{error}; as many are submitted as it takes"  # see `_hand_over`


def dry_run(cells: list[Cell], console: Console) -> int:
    """Print the script of each array, and what `sbatch --test-only` says of it where there is one.

    Returns:
        The exit status: 0, or 1 where SLURM would not take one of them.
    """
    status = 0
    for array in _arrays(_placed(cells)):
        place = _place(array)
        text, _ = _request(array, place)
        say(console, f"\n# sbatch script of {', '.join(cell.heading for cell in array)}\n{text}")
        if (reason := why_no_slurm()) is not None:
            say(console, f"# not checked by SLURM: {reason}")
            continue
        try:
            say(console, f"# sbatch --test-only: {_check(array, place)}")
        except UnreachableError as error:
            say(console, f"# not checked by SLURM: {error}")
        except ConfigError as error:
            say(console, f"# {error}", style="red")
            status = 1
    return status


def _placed(cells: list[Cell]) -> list[Placed]:
    return [
        Placed(config, overrides, heading, run_folder(config))
        for (config, overrides), heading in zip(cells, headings(cells), strict=True)
    ]


def _arrays(cells: list[Placed]) -> list[list[Placed]]:
    """The cells by shape of resources, in the order in which they were typed."""
    shapes: dict[str, list[Placed]] = {}
    for cell in cells:
        shapes.setdefault(cell.shape, []).append(cell)
    return [
        alike[first : first + MOST_CELLS] for alike in shapes.values() for first in range(0, len(alike), MOST_CELLS)
    ]


def _skipped(cell: Placed, console: Console, there: Mapping[Path, queue.Job] | None = None) -> bool:
    """Whether a cell need not be submitted, or not yet, which is then said.

    Args:
        there: jobs that SLURM still has, or may have; one that was cancelled may be saving its state just now.
    """
    status, job, known = RunFolder(cell.folder).status(), jobs.of(cell.folder), (there or {}).get(cell.folder)
    if status == "finished" and not cell.config.rerun:
        why = finished_before(cell.folder, cell.config)
    elif status in ACTIVE and job is not None:
        why = f"is {status} as job {job['job']}, skipped"
        if known is not None and known.state == queue.UNKNOWN:
            why = f"may still be {status}, skipped: {known.reason}"
    elif job is not None and known is not None:
        why = f"job {job['job']} is still ending, skipped; type it again in a minute"
    else:
        return False
    say(console, f"{cell.heading}: {why}  {cell.folder}")
    return True


def _place(array: list[Placed]) -> Path:
    """The folder of a submission: submitit's files, what SLURM and srun print, the snapshot."""
    name = f"{datetime.now().strftime('%Y%m%d-%H%M%S')}-{secrets.token_hex(3)}"
    return array[0].results_dir / "runs" / ".slurm" / name


def _request(array: list[Placed], place: Path) -> tuple[str, dict[str, Any]]:
    """The script of an array, and the parameters that made it."""
    resources = _resources(array, place)
    return sbatch.script(place, len(array), resources, array[0].config["launcher"]["python"]), resources


def _resources(array: list[Placed], place: Path) -> dict[str, Any]:
    config = array[0].config
    resources = parameters(config)
    code = place / "code" if config.launcher.snapshot else snapshot.HOME
    begins = 'echo "distsgd: job $SLURM_JOB_ID begins" >&2'
    again = f'export {AGAIN}={shlex.quote(str(place))}/again-"$SLURM_JOB_ID"'
    setup = [begins, slurm_environment.UNSET, again, *resources["setup"], "export PYTHONSAFEPATH=1"]
    if config.launcher.snapshot or (code / "pyproject.toml").exists():  # else it is where Python looks anyway
        setup.append(f'export PYTHONPATH={shlex.quote(str(code))}${{PYTHONPATH:+":$PYTHONPATH"}}')
    name = title(config) if len(array) == 1 else f"{array[0].folder.parent.name} {len(array)} cells"
    name = re.sub(r"[^\w.=+-]+", "-", name, flags=re.ASCII).strip("-")[:100]
    return {**resources, "setup": setup, "teardown": TEARDOWN, "job_name": name}


def _submit(array: list[Placed], console: Console) -> bool:
    """Make the folders and hand the array to sbatch. False where SLURM does not take all of it."""
    with ExitStack() as held:
        mine = [cell for cell in array if _is_mine(cell, held, console)]
        if not mine:
            return True
        place = _place(mine)
        if mine[0].config.launcher.snapshot:
            snapshot.take(place)
        steps = []
        for cell in mine:
            # queued from now on: once the job is there, a rank may say that it is running
            last = open_folder(cell.folder, cell.config, cell.overrides, "queued", "submitted to SLURM")
            told = beginning(cell.folder, cell.config, last)
            steps.append(f", {told}" if told else "")
            RunFolder(cell.folder).job_file.unlink(missing_ok=True)  # of an earlier attempt
        with _uninterrupted():  # a job that SLURM has and we do not know of would run twice
            ids, error = _hand_over(mine, place)
        for cell, job, step in zip(mine, ids, steps, strict=False):
            say(console, f"{cell.heading}: submitted as job {job}{step}  {cell.folder}")
        if error is None:
            return True
        left = mine[len(ids) :]
        limited = bool(ids) or isinstance(error, LimitError)
        for cell in left:
            RunFolder(cell.folder).write_state("interrupted" if limited else "failed", f"not submitted: {error}")
            if len(left) <= MOST_NAMED:
                say(console, f"{cell.heading}: not submitted  {cell.folder}", style="red")
        say(console, str(error))
        if limited:
            some = f"{len(left)} of {len(mine)} runs are" if len(mine) > 1 else "The run is"
            say(
                console, f"{some} not submitted; type the same command again when SLURM takes more: it skips the others"
            )
        return False


def _hand_over(cells: list[Placed], place: Path) -> tuple[list[str], SubmissionError | None]:
    """Submit as many cells as SLURM takes, the first ones first: in one array, or where that is too large in several.

    Returns:
        The jobs' ids, and why there are no more.
    """
    ids: list[str] = []
    size = len(cells)
    while len(ids) < len(cells):
        part = cells[len(ids) : len(ids) + size]
        resources, python = _resources(part, place), part[0].config["launcher"]["python"]
        try:
            _check_number(part, place)
            done = sbatch.submit(
                place, [SlurmTask(str(c.folder.absolute()), sys.path) for c in part], resources, python
            )
        except LimitError as error:
            size = len(part) // 2
            if not size:
                return ids, error
        except SubmissionError as error:
            return ids, error
        else:
            cluster = done.cluster or queue.cluster()
            for cell, job in zip(part, done.ids, strict=True):
                _remember(cell, job, cluster, place)
            ids += done.ids
    return ids, None


def _check_number(cells: list[Placed], place: Path) -> None:
    """Ask whether SLURM takes so many jobs: sbatch itself would go on trying for two minutes.

    Raises:
        LimitError: it does not.
    """
    try:
        sbatch.test(*_request(cells, place))
    except LimitError:
        raise
    except SubmissionError:
        pass  # nodes that are down for now: see `sbatch.check`


@contextmanager
def _uninterrupted() -> Iterator[None]:
    """Ctrl-C has no effect meanwhile; it takes a second."""
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, handler)


def _is_mine(cell: Placed, held: ExitStack, console: Console) -> bool:
    """Whether nobody else is submitting this cell, or has done so just now; its lock is then held."""
    if not held.enter_context(locks.lock(cell.folder)):
        say(console, f"{cell.heading}: is being submitted by another process, skipped  {cell.folder}")
        return False
    return not _skipped(cell, console)


def _remember(cell: Placed, job: str, cluster: str | None, place: Path) -> None:
    """Write job.json; its paths are relative to results_dir."""
    log = place.relative_to(cell.results_dir)
    record = {
        "job": job,
        "cluster": cluster,
        "submitted": datetime.now(UTC).isoformat(timespec="seconds"),
        "log": str(log),
        "script": str(log / f"{job.partition('_')[0]}_submission.sh"),
    }
    write_json(RunFolder(cell.folder).job_file, record)
