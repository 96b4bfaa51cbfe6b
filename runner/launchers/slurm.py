"""Submits runs to SLURM and returns without waiting. Runs that need the same resources share a job array."""

import json
import re
import secrets
import shlex
import signal
import sys
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from rich.console import Console

from distsgd.runner.configuration.slurm_settings import parameters
from distsgd.runner.errors import ConfigError, LimitError, SubmissionError, UnreachableError
from distsgd.runner.launchers import jobs, queue, sbatch, snapshot
from distsgd.runner.launchers.planned_runs import PlannedRun, beginning, finished_before, open_folder, say, title
from distsgd.runner.launchers.slurm_task import AGAIN, SlurmTask
from distsgd.runner.machine import locks
from distsgd.runner.machine.open_files import allow_many
from distsgd.runner.machine.slurm import why_no_slurm
from distsgd.runner.runs.files import write_json
from distsgd.runner.runs.run import ACTIVE
from distsgd.runner.schema import Cell

SUBMISSIONS = "runs/.slurm"  # below results_dir
MOST_CELLS = 500  # per array; SLURM's MaxArraySize is 1,001 by default, and each run's lock is an open file
MOST_NAMED = 20  # if more runs are rejected, they are only counted
# With `--export=NONE` a job reads the user's profile, which may set these variables. SLURM_JWT is a login token that
# only sbatch needs: srun does not work with it, and it expires while the job waits.
UNSET = "unset SLURM_JWT MASTER_ADDR MASTER_PORT RANK WORLD_SIZE LOCAL_RANK LOCAL_WORLD_SIZE ${!TORCHELASTIC_@}"
TEARDOWN = [  # the end of the batch script requeues the job if its tasks ask for that
    "status=$?",
    f'if [ -e "${AGAIN}" ]; then',
    "  cell=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}",  # one job has the id of the whole array
    f'  rm "${AGAIN}"; said=$(scontrol requeue "${{cell:-$SLURM_JOB_ID}}" 2>&1) && exit',
    '  echo "distsgd: job $SLURM_JOB_ID is not queued again: $said" >&2; status=1',
    "fi",
    'echo "distsgd: job $SLURM_JOB_ID ends" >&2',
    "exit $status",
]


class Placed(PlannedRun):
    """A run that goes to SLURM."""

    @property
    def results_dir(self) -> Path:
        return Path(self.config["results_dir"]).expanduser().absolute()

    @property
    def shape(self) -> str:
        """A key that is equal for runs that can share an array."""
        return json.dumps([parameters(self.config), self.config["launcher"], str(self.results_dir)], sort_keys=True)


_placed = Placed.from_cells


def submit(cells: list[Cell], console: Console) -> int:
    """Submit the runs that are not finished, queued or running. Return 1 if SLURM rejects any, else 0.

    All jobs are checked first. If a check raises `ConfigError`, nothing is submitted.
    """
    allow_many()
    runs = _placed(cells)
    alive = jobs.settle(run.folder for run in runs)
    arrays = _arrays([run for run in runs if not _skip(run, console, alive.get(run.folder))])
    for array in arrays:
        _check_array(array, _new_submission(array))
    accepted = [_submit_array(array, console) for array in arrays]
    if submitted := [run for array in arrays for run in array if jobs.of(run.folder)]:
        results, identity = submitted[-1].results_dir, submitted[-1].folder.name
        flag = "" if results == Path("results").absolute() else f" --results-dir {shlex.quote(str(results))}"
        say(console, f"follow: experiments status{flag}, experiments logs {identity}{flag}")
    return 0 if all(accepted) else 1


def dry_run(cells: list[Cell], console: Console) -> int:
    """Print each batch script and the answer of `sbatch --test-only`. Return 1 if SLURM would reject one, else 0."""
    exit_status = 0
    for array in _arrays(_placed(cells)):
        submission = _new_submission(array)
        script, _ = _request(array, submission)
        say(console, f"\n# sbatch script of {', '.join(run.heading for run in array)}\n{script}")
        try:
            if reason := why_no_slurm():
                raise UnreachableError(reason)
            say(console, f"# sbatch --test-only: {_check_array(array, submission)}")
        except UnreachableError as error:
            say(console, f"# not checked by SLURM: {error}")
        except ConfigError as error:
            say(console, f"# {error}", style="red")
            exit_status = 1
    return exit_status


def _check_array(array: list[Placed], submission: Path) -> str:
    """Return SLURM's answer about an array. Raise `ConfigError` if it would not accept even one of the runs."""
    try:
        return sbatch.check(*_request(array, submission))
    except ConfigError as error:
        if len(array) == 1 or isinstance(error, UnreachableError):
            raise
        sbatch.check(*_request(array[:1], submission))
        return f"{error}; as many runs as SLURM accepts would be submitted"


def _arrays(runs: list[Placed]) -> list[list[Placed]]:
    groups: dict[str, list[Placed]] = {}
    for run in runs:
        groups.setdefault(run.shape, []).append(run)
    return [group[at : at + MOST_CELLS] for group in groups.values() for at in range(0, len(group), MOST_CELLS)]


def _skip(run: Placed, console: Console, alive: queue.Job | None = None) -> bool:
    """Return whether a run must be skipped, and print why. `alive` is its job, if SLURM may still have it."""
    status, job = run.files.status(), jobs.of(run.folder)
    if run.done:
        run.report(console, finished_before(run.folder, run.config))
    elif job and status in ACTIVE and alive and alive.state == queue.UNKNOWN:
        run.report(console, f"may still be {status}, skipped: {alive.reason}")
    elif job and status in ACTIVE:
        run.report(console, f"is {status} as job {job['job']}, skipped")
    elif job and alive:  # a cancelled job may be saving its checkpoint
        run.report(console, f"job {job['job']} is still ending, skipped; try again in a minute")
    else:
        return False
    return True


def _new_submission(array: list[Placed]) -> Path:
    """Name a new folder for submitit's files, the jobs' output and the snapshot of the code."""
    return array[0].results_dir / SUBMISSIONS / f"{datetime.now():%Y%m%d-%H%M%S}-{secrets.token_hex(3)}"


def _request(array: list[Placed], submission: Path) -> tuple[str, dict[str, Any]]:
    """Return the batch script of an array, and submitit's parameters for it."""
    resources = _resources(array, submission)
    return sbatch.script(submission, len(array), resources, array[0].config.launcher["python"]), resources


def _resources(array: list[Placed], submission: Path) -> dict[str, Any]:
    config, resources = array[0].config, parameters(array[0].config)
    code = submission / "code" if config.launcher.snapshot else snapshot.HOME
    begins = 'echo "distsgd: job $SLURM_JOB_ID begins" >&2'
    again = f'export {AGAIN}={shlex.quote(str(submission))}/again-"$SLURM_JOB_ID"'
    setup = [begins, UNSET, again, *resources["setup"], "export PYTHONSAFEPATH=1"]
    if config.launcher.snapshot or (code / "pyproject.toml").exists():  # Python finds an installed package anyway
        setup.append(f'export PYTHONPATH={shlex.quote(str(code))}${{PYTHONPATH:+":$PYTHONPATH"}}')
    name = title(config) if len(array) == 1 else f"{array[0].folder.parent.name} {len(array)} cells"
    name = re.sub(r"[^\w.=+-]+", "-", name, flags=re.ASCII).strip("-")[:100]
    return {**resources, "setup": setup, "teardown": TEARDOWN, "job_name": name}


def _submit_array(array: list[Placed], console: Console) -> bool:
    """Create the folders and submit the array, all under the runs' locks. Return whether SLURM accepted every run."""
    with ExitStack() as held:
        runs = []
        for run in array:
            if not held.enter_context(locks.lock(run.folder)):
                run.report(console, "is being submitted by another process, skipped")
            elif not _skip(run, console):  # another process may just have submitted it
                runs.append(run)
        if not runs:
            return True
        submission, notes = _new_submission(runs), []
        if runs[0].config.launcher.snapshot:
            snapshot.take(submission)
        for run in runs:  # write "queued" before sbatch, so that it cannot overwrite a rank's "running"
            checkpoint = open_folder(run.folder, run.config, run.overrides, "queued", "submitted to SLURM")
            notes.append(beginning(run.folder, run.config, checkpoint))
            run.files.job_file.unlink(missing_ok=True)  # from an earlier attempt
        handler = signal.signal(signal.SIGINT, signal.SIG_IGN)  # a job without its job.json would be submitted twice
        try:
            ids, error = _submit_in_parts(runs, submission)
        finally:
            signal.signal(signal.SIGINT, handler)
        for run, job, note in zip(runs, ids, notes, strict=False):
            run.report(console, f"submitted as job {job}" + (f", {note}" if note else ""))
        if error is None:
            return True
        rejected, limited = runs[len(ids) :], bool(ids) or isinstance(error, LimitError)
        for run in rejected:
            run.files.write_state("interrupted" if limited else "failed", f"not submitted: {error}")
            if len(rejected) <= MOST_NAMED:
                run.report(console, "not submitted", style="red")
        say(console, str(error))
        if limited:
            some = f"{len(rejected)} of {len(runs)} runs are" if len(runs) > 1 else "The run is"
            say(console, f"{some} not submitted; type the same command again later to submit only what is missing")
        return False


def _submit_in_parts(runs: list[Placed], submission: Path) -> tuple[list[str], SubmissionError | None]:
    """Submit runs in order, halving the array whenever it hits a limit. Return the job ids and the final rejection."""
    ids: list[str] = []
    size, log = len(runs), submission.relative_to(runs[0].results_dir)
    while part := runs[len(ids) : len(ids) + size]:
        tasks = [SlurmTask(str(run.folder.absolute()), sys.path) for run in part]
        resources = _resources(part, submission)
        try:
            new_ids, cluster = sbatch.submit(submission, tasks, resources, part[0].config.launcher["python"])
        except SubmissionError as error:
            if len(part) == 1 or not isinstance(error, LimitError):
                return ids, error
            size = len(part) // 2
            continue
        common = {"cluster": cluster or queue.cluster(), "submitted": datetime.now(UTC).isoformat(timespec="seconds")}
        for run, job in zip(part, new_ids, strict=True):
            script = log / f"{job.partition('_')[0]}_submission.sh"
            write_json(run.files.job_file, {"job": job, **common, "log": str(log), "script": str(script)})
        ids += new_ids
    return ids, None
