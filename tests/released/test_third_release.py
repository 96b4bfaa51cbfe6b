"""What the third release stored is continued by today's code, and ends with the bits that the release computed."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest
import stored
import torch
from rank_pool import run_processes
from releases import THIRD, numbers, unpack
from stored import COMPRESSED, ELASTIC, RUNS, STEPS, loop
from typed import said

from distsgd.core.elastic import timing
from distsgd.runner.main import main
from distsgd.runner.runs.folder import RunFolder

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]

LOOPBACK = {"GLOO_SOCKET_IFNAME": "lo"}


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    folder, release = tmp_path_factory.mktemp("user"), unpack(THIRD, tmp_path_factory.mktemp("release"))
    subprocess.run([sys.executable, stored.__file__], cwd=folder, env=release | LOOPBACK, check=True, timeout=600)
    return folder


@pytest.fixture(autouse=True)
def _in_a_copy(released, tmp_path, monkeypatch):
    shutil.copytree(released, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])


@pytest.mark.parametrize(("name", "step"), [("int4", 7), ("power_sgd", 7), ("elastic", 9)])
def test_a_run_resumes_from_its_checkpoint(name, step):
    [run] = Path(name).glob("runs/*/*/")
    compared = slice(-1 if name == "elastic" else 0, None)  # elastic workers keep the rows of steps that they repeat
    whole = numbers(run)[compared]
    (run / "summary.json").unlink()
    RunFolder(run).write_state("running")
    assert f"from step {step}" in said(main, *RUNS[name], f"results_dir={name}")
    assert numbers(run)[compared] == whole


def resumed(settings):
    os.environ.update(LOOPBACK)
    with mock.patch.multiple(timing, DEAD_AFTER=0.25, SHORTEST_DEATH_S=0.1):  # the old workers count as dead sooner
        return loop(**settings)


@pytest.mark.parametrize("settings", [COMPRESSED, ELASTIC | {"elastic": "abandoned"}], ids=lambda each: each["name"])
def test_a_loop_resumes_from_its_state(settings):
    for rank, (steps, weights) in enumerate(run_processes(resumed, 2, settings)):
        assert steps == [*range(settings["save_at"], STEPS)]
        assert weights == torch.load(f"whole-{rank}.pt")[settings["name"]][1]


def test_a_late_worker_takes_the_final_model(monkeypatch):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    with pytest.warns(UserWarning, match="has finished"):
        late = loop("late", None, elastic="finished", rank=1, workers=2, timeout_s=0.3)
    assert late == ([], torch.load("whole-1.pt")["elastic"][1])
