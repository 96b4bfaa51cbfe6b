"""Today's code opens and continues a release's searches for a learning rate, and reads its archive of runs."""

import json
import shutil
import sys
from pathlib import Path

import pytest
from releases import EIGHTH, SEVENTH, written_by
from searches import ARCHIVE, SEARCH, finished_runs
from typed import said

import distsgd
from distsgd.runner import experiments
from distsgd.runner.main import main

pytestmark = [
    pytest.mark.multiproc,
    pytest.mark.slow,
    pytest.mark.gate,
    pytest.mark.parametrize("commit", [SEVENTH, EIGHTH]),
]


@pytest.fixture(autouse=True)
def _in_the_users_folder(commit, tmp_path, monkeypatch):
    shutil.copy(Path(__file__).parent / "users/my_parts.py", tmp_path)
    with written_by(commit) as files:
        files.extractall(tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    yield
    sys.modules.pop("my_parts", None)


def times_of_writing(results):
    return {name: (run / "summary.json").stat().st_mtime_ns for name, run in finished_runs(results).items()}


def final_runs(results):
    """Map the identity of each run that is no tuning run to its rate and its loss."""
    runs = [distsgd.Run(folder) for folder in finished_runs(results).values()]
    final = [run for run in runs if not run.config["tuning"]["trial"]]
    return {run.identity: (run.config["optimizer"]["lr"], run.summary["loss_mean_model"]) for run in final}


def test_a_finished_search_makes_no_new_run():
    before = times_of_writing("searched")
    said(main, *SEARCH, "results_dir=searched")
    assert times_of_writing("searched") == before
    assert len([*Path("searched/runs").rglob("config.yaml")]) == len(before)


def test_a_stopped_search_makes_only_the_missing_runs_and_picks_the_same_rates():
    before, expected = times_of_writing("half"), final_runs("searched")
    assert not final_runs("half")
    said(main, *SEARCH, "results_dir=half")
    after = times_of_writing("half")
    assert before.items() < after.items()
    assert after.keys() == finished_runs("searched").keys()
    assert len(expected) == 4
    assert final_runs("half") == {name: pytest.approx(each, rel=1e-4) for name, each in expected.items()}


def test_an_archive_gives_the_table_of_its_runs():
    Path("shared/runs").mkdir(parents=True)
    shutil.copy(ARCHIVE, "shared/runs")
    packed, unpacked = (
        json.loads(said(experiments.main, "table", "--format", "json", "--results-dir", results))["rows"]
        for results in ("shared", "searched")
    )
    assert len(packed) == 2
    assert packed == unpacked
