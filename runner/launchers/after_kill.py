"""Runs at the end of a batch script whose tasks have failed, and asks for a requeue if somebody has killed them.

Only an attempt that has saved a new checkpoint is requeued, so a job cannot repeat the same failure for ever. An
exception or a lack of memory would come again, and fails the run.
"""

import os
from pathlib import Path

from distsgd.runner.launchers import jobs
from distsgd.runner.launchers.diagnosis import SIGNALS, verdict
from distsgd.runner.launchers.slurm_environment import AGAIN
from distsgd.runner.launchers.slurm_task import ATTEMPT
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.files import read_json
from distsgd.runner.runs.folder import RunFolder


def requeue_if_killed(again: Path) -> None:
    """Create the file `again` if the job should be requeued. Rank 0 has described the attempt beside it."""
    if (attempt := read_json(Path(f"{again}{ATTEMPT}"))) is None:
        return
    run = RunFolder(Path(attempt["folder"]))
    job = jobs.of(run.path)
    step = max(checkpoints.steps(run.path), default=0)
    if job is None or run.status() != "running" or step <= attempt["step"]:
        return
    _, (reason, _) = verdict(run.path, jobs.log_folder(run.path, job), job["job"], set(), attempt["time"])
    cause = reason.partition("\n")[0]
    if SIGNALS["Killed"] in cause:
        run.rewrite_state(run.state(), "queued", f"{cause}; resumes from step {step} when SLURM restarts it")
        again.touch()


if __name__ == "__main__":
    requeue_if_killed(Path(os.environ[AGAIN]))
