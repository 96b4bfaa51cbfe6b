"""At its time limit, a job is requeued by its batch script, or else by rank 0."""

import signal
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from fake_slurm import FakeSlurm
from test_jobs import judge, say, submitted

from distsgd.runner.errors import HaltedError
from distsgd.runner.launchers import slurm_task
from distsgd.runner.launchers.slurm import TEARDOWN

HALTED = HaltedError(7, signal.SIGUSR2)


class LeftError(Exception):
    """Raised where the process would exit."""


@pytest.fixture
def slurm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeSlurm:
    """Fake the environment of an array's last job, whose id equals that of the array."""
    (tmp_path / "bin").mkdir()
    for name, value in {"JOB_ID": "4", "ARRAY_JOB_ID": "4", "ARRAY_TASK_ID": "1", "JOB_NODELIST": "n1"}.items():
        monkeypatch.setenv(f"SLURM_{name}", value)
    monkeypatch.setenv(slurm_task.AGAIN, str(tmp_path / "again"))

    def leave(*_: object) -> None:
        raise LeftError

    monkeypatch.setattr(slurm_task, "time", SimpleNamespace(sleep=leave))
    monkeypatch.setattr(slurm_task.os, "_exit", leave)
    return FakeSlurm(tmp_path / "bin", monkeypatch)


def leave(folder: Path, rank: int = 0) -> None:
    with pytest.raises(LeftError):
        slurm_task._give_way(folder, rank, HALTED, requeue=True)


def end(*script: str) -> subprocess.CompletedProcess[str]:
    """Run these shell lines in place of srun, then the end of the batch script."""
    return subprocess.run(["bash", "-c", "\n".join([*script, *TEARDOWN])], check=False, capture_output=True, text=True)


def test_the_batch_script_does_it_and_for_this_cell_alone(tmp_path: Path, slurm: FakeSlurm) -> None:
    folder = submitted(tmp_path, "4_1")
    leave(folder, rank=1)
    assert "distsgd: job 4 ends" in end("true").stderr
    leave(folder)
    assert slurm.asked("scontrol") == []
    assert end("true").returncode == 0
    assert slurm.asked("scontrol") == ["requeue 4_1"]
    assert end("(exit 3)").returncode == 3  # the next attempt fails, and is not requeued
    assert len(slurm.asked("scontrol")) == 1


def test_a_job_without_an_array_is_known_by_its_id(
    tmp_path: Path, slurm: FakeSlurm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SLURM_ARRAY_JOB_ID")
    (tmp_path / "again").touch()
    end("true")
    assert slurm.asked("scontrol") == ["requeue 4"]


def test_where_slurm_refuses_the_script_says_so(tmp_path: Path, slurm: FakeSlurm) -> None:
    (slurm.folder / "scontrol").write_text("#!/bin/sh\necho 'disabled for job 4' >&2\nexit 1\n")
    (tmp_path / "again").touch()
    done = end("true")
    assert done.returncode == 1
    folder = submitted(tmp_path)
    say(tmp_path, done.stderr)
    assert judge(folder) == ("interrupted", slurm_task.not_again("4", "disabled for job 4"))
