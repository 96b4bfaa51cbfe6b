"""A job counts as ended only when SLURM or its own output says so. Until then, the run is not started again."""

import os
from pathlib import Path

import pytest
from fake_slurm import FakeSlurm
from test_jobs import BEGINS, KILLED, NODE_FAILURE, SCANCEL, report, say, submitted
from typer.testing import CliRunner, Result

from distsgd.runner.commands import stopping
from distsgd.runner.errors import QueueError
from distsgd.runner.experiments import app
from distsgd.runner.launchers import jobs, queue
from distsgd.runner.runs.files import read_json, write_json
from distsgd.runner.runs.folder import RunFolder

RUNNING = "4|RUNNING|None|n1|1:00"


@pytest.fixture
def slurm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeSlurm:
    (tmp_path / "bin").mkdir()
    monkeypatch.chdir(tmp_path)
    return FakeSlurm(tmp_path / "bin", monkeypatch)


def experiments(*arguments: str) -> Result:
    return CliRunner().invoke(app, [*arguments, "--results-dir", "."])


def of_cluster(folder: Path, cluster: str) -> Path:
    """Record in job.json that the run was submitted to `cluster`."""
    job = read_json(folder / "job.json") or {}
    write_json(folder / "job.json", job | {"cluster": cluster})
    return folder


def where(folder: Path) -> str | None:
    """Ask SLURM and return the state of a run's job, or None if the job has ended."""
    there = jobs.settle([folder])
    assert (RunFolder(folder).status() in ("queued", "running")) == (folder in there)
    return there[folder].state if folder in there else None


def test_what_nobody_knows_stays_unknown_until_the_user_says_that_it_is_over(tmp_path: Path, slurm: FakeSlurm) -> None:
    told = jobs.unknown(submitted(tmp_path), {"job": "4"})
    assert "job 4;" in told
    assert told.endswith("experiments cancel --over runs/sgp/a4")
    status = experiments("status")
    assert f"a4 unknown: {told}" in status.stdout.splitlines()
    assert status.stdout.splitlines()[-1] == "1 unknown"
    waited = experiments("wait", "--timeout", "0")
    assert (waited.exit_code, f"unknown: {told}" in waited.stdout) == (124, True)
    assert told in experiments("cancel", "a4").stderr
    assert experiments("resubmit", "a4").exit_code == 1
    assert RunFolder(tmp_path / "runs/sgp/a4").status() == "running"
    assert slurm.asked("scancel") == []

    over = experiments("cancel", "--over", "runs/sgp/a4")
    assert over.exit_code == 0, over.stderr
    assert over.stdout.startswith("runs/sgp/a4: failed: job 4 ended for an unknown reason")
    assert experiments("wait").exit_code == 1


def test_what_slurm_says_is_there_is_not_over_whatever_the_user_says(tmp_path: Path, slurm: FakeSlurm) -> None:
    submitted(tmp_path)
    slurm.say("squeue", RUNNING)
    assert "job 4 is RUNNING, skipped; leave out --over" in experiments("cancel", "a4", "--over").stderr
    assert experiments("cancel", "a4").stdout == "runs/sgp/a4: job 4 cancelled\n"
    assert slurm.asked("scancel") == ["--quiet 4"]


@pytest.mark.parametrize(
    ("said", "state"),
    [
        (["4|RUNNING", "4.0|OUT_OF_MEMORY"], "RUNNING"),
        (["4|SUSPENDED"], "SUSPENDED"),
        (["4|REVOKED", "4|RUNNING"], "RUNNING"),
        (["4|REVOKED"], queue.UNKNOWN),
        (["5|COMPLETED"], queue.UNKNOWN),
        (["4|CANCELLED by 1000"], None),
        (["4|REVOKED", "4|TIMEOUT"], None),
    ],
)
def test_sacct_is_believed_where_squeue_has_forgotten(
    said: list[str], state: str | None, tmp_path: Path, slurm: FakeSlurm
) -> None:
    slurm.say("sacct", *said)
    assert where(submitted(tmp_path)) == state


def test_a_cell_that_waits_as_a_part_of_its_array(tmp_path: Path, slurm: FakeSlurm) -> None:
    slurm.say("sacct", "7_[0-2,5-9:2%3]|PENDING")
    folders = [submitted(tmp_path, f"7_{cell}", "queued") for cell in (1, 3, 7)]
    assert list(map(where, folders)) == ["PENDING", queue.UNKNOWN, "PENDING"]
    slurm.say("squeue", "7_[0-9]|PENDING|Resources||1:00")
    assert list(map(where, folders)) == ["PENDING"] * 3


@pytest.mark.parametrize("state", sorted(queue.OVER))
def test_each_final_state_ends_a_run(state: str, tmp_path: Path, slurm: FakeSlurm) -> None:
    slurm.say("squeue", f"4|{state}|None|n1|1:00")
    folder = submitted(tmp_path)
    assert where(folder) is None
    expected = "failed" if state in ("COMPLETED", "FAILED", "OUT_OF_MEMORY") else "interrupted"
    assert RunFolder(folder).status() == expected


@pytest.mark.parametrize(
    ("state", "status"),
    [
        *(("SUSPENDED", "suspended"), ("STOPPED", "suspended"), ("REQUEUE_HOLD", "queued"), ("SPECIAL_EXIT", "queued")),
        *(("LAUNCH_FAILED", "queued"), ("CONFIGURING", "running"), ("A_STATE_OF_TOMORROW", "running")),
    ],
)
def test_no_other_state_does(state: str, status: str, tmp_path: Path, slurm: FakeSlurm) -> None:
    slurm.say("squeue", f"4|{state}|None|n1|1:00")
    submitted(tmp_path)
    assert experiments("status").stdout.splitlines()[-1] == f"1 {status}"
    assert experiments("wait", "--timeout", "0").exit_code == 124


def test_filters_of_the_shell_hide_no_job(tmp_path: Path, slurm: FakeSlurm, monkeypatch: pytest.MonkeyPatch) -> None:
    slurm.say("squeue", RUNNING)
    for name in ("SQUEUE_PARTITION", "SQUEUE_USERS", "SQUEUE_STATES", "SQUEUE_FORMAT2"):
        monkeypatch.setenv(name, "other")
    assert where(submitted(tmp_path)) == "RUNNING"


def test_a_job_is_looked_for_on_its_own_cluster(
    tmp_path: Path, slurm: FakeSlurm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another cluster may have a different job with the same id."""
    here, there = of_cluster(submitted(tmp_path), "here"), of_cluster(submitted(tmp_path / "more"), "there")
    slurm.say("squeue", "4|FAILED|None|n1|1:00")
    slurm.say("squeue", RUNNING, cluster="there")
    assert (where(there), where(here)) == ("RUNNING", None)
    assert CliRunner().invoke(app, ["cancel", os.path.relpath(there)]).exit_code == 0
    assert slurm.asked("scancel") == ["--quiet --clusters=there 4"]
    said: list[str] = []
    lost = of_cluster(submitted(tmp_path / "lost"), "nowhere")
    assert jobs.settle([lost], said.append) == {}
    assert "'nowhere' can't be reached" in said[0]
    assert RunFolder(lost).status() == "running"
    old = submitted(tmp_path / "old")  # an older job.json, without a cluster
    monkeypatch.setenv("SLURM_CLUSTERS", "there")
    assert where(old) == "RUNNING"


@pytest.mark.parametrize("text", [KILLED, SCANCEL, "distsgd: job 4 ends\n"])
def test_the_jobs_own_output_says_that_it_is_over(text: str, tmp_path: Path, slurm: FakeSlurm) -> None:
    folder = submitted(tmp_path)
    say(tmp_path, BEGINS + text)
    assert where(folder) is None


def test_what_may_begin_again_is_not_over(tmp_path: Path, slurm: FakeSlurm) -> None:
    folder = submitted(tmp_path)
    say(tmp_path, BEGINS + NODE_FAILURE)
    report(folder, 0, "RuntimeError: Connection closed by peer")
    assert where(folder) == queue.UNKNOWN


def test_a_refused_cancellation_changes_nothing(tmp_path: Path, slurm: FakeSlurm) -> None:
    folder = submitted(tmp_path)
    before = RunFolder(folder).state()
    slurm.say("squeue", RUNNING)
    (slurm.folder / "scancel").write_text("#!/bin/sh\necho denied >&2; exit 1\n")
    with pytest.raises(QueueError):
        stopping.cancel({folder: {"job": "4"}})
    done = experiments("cancel", "a4")
    assert (done.exit_code, "scancel: denied" in done.stderr) == (1, True)
    assert RunFolder(folder).state() == before
