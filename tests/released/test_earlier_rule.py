"""Trainings that commit 57859a6d has begun with sparseloco end with that release's bits."""

import shutil
import subprocess
import sys
import warnings
from pathlib import Path
from unittest import mock

import pytest
import sparse_loop
import torch
import torch.distributed as dist
from rank_pool import run_processes
from releases import FOURTH, numbers, unpack
from sparse_loop import RUN, SAVED_STEPS, Loop
from typed import said

from distsgd.algorithms.sparseloco import RELEASED
from distsgd.core.elastic import timing
from distsgd.runner.main import main
from distsgd.runner.runs.folder import RunFolder

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    folder = tmp_path_factory.mktemp("written")
    environment = unpack(FOURTH, tmp_path_factory.mktemp("release")) | {"GLOO_SOCKET_IFNAME": "lo"}
    for words in (
        [sparse_loop.__file__, folder / "store"],
        ["-c", "from distsgd.runner.main import main; main()", *RUN],
    ):
        subprocess.run([sys.executable, *words], cwd=folder, env=environment, check=True, timeout=200)
    return folder


@pytest.fixture(autouse=True)
def _in_the_users_folder(written, tmp_path, monkeypatch):
    shutil.copytree(written, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")


def resumed_twice(step):
    loop = Loop()
    with warnings.catch_warnings(record=True, action="always") as caught:
        assert loop.optimizer.load(f"saved-{step}")
        loop.train(30)
        loop.optimizer.save("later")
        loop = Loop()
        assert loop.optimizer.load("later")
    assert ["earlier rule" in str(each.message) for each in caught] == [True, True] * (dist.get_rank() == 0)
    return loop.finish()


@pytest.mark.parametrize("step", SAVED_STEPS)
def test_a_loop_keeps_its_rule_also_in_later_checkpoints(step):
    assert run_processes(resumed_twice, 2, step) == [torch.load("weights-0.pt")["plain"]] * 2


def with_the_settings():
    return Loop(**RELEASED).finish(), Loop().finish()


def test_the_settings_repeat_the_earlier_rule():
    (earlier, default), _ = run_processes(with_the_settings, 2)
    assert earlier == torch.load("weights-0.pt")["plain"] != default


def only_one_has_a_checkpoint():
    loop = Loop(elastic="team")
    if dist.get_rank() == 1:
        with warnings.catch_warnings(action="ignore"):
            assert loop.optimizer.load(f"saved-{SAVED_STEPS[0]}")
    return loop.finish(), repr(loop.optimizer)


def test_a_worker_that_joins_takes_the_rule_of_the_others():
    first, second = run_processes(only_one_has_a_checkpoint, 2)
    assert first == second
    assert "period=8" in first[1]
    assert "rule='gain'" in first[1]


def test_a_late_worker_takes_the_final_model():
    with mock.patch.object(timing, "START_S", 0):
        loop = Loop(elastic="finished", rank=1, workers=2)
        with pytest.warns(UserWarning, match="has finished"):
            assert loop.finish() == torch.load("weights-1.pt")["elastic"]


@pytest.mark.parametrize("how", ["resubmit", "settings"])
def test_a_run_keeps_its_rule(how):
    [run] = Path("results").glob("runs/*/*/")
    whole = numbers(run)
    (run / "summary.json").unlink()
    RunFolder(run).write_state("interrupted")
    if how == "resubmit":
        command = [Path(sys.executable).with_name("experiments"), "resubmit", run.name]
        subprocess.run(command, check=True, timeout=200)
    else:
        assert "from step 19" in said(main, *RUN, *(f"algorithm.{key}={value}" for key, value in RELEASED.items()))
    assert RunFolder(run).status() == "finished"
    assert numbers(run) == whole
