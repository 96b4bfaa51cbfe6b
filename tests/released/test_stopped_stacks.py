"""Today's simulator continues the runs that a release has stopped, and ends where that release did without a stop."""

import shutil
import sys
from pathlib import Path

import pytest
import torch
from releases import EIGHTH, written_by
from stopped_stacks import LINES, results_of, saved_step
from typed import said

from distsgd.runner.main import main
from distsgd.runner.runs import configured
from distsgd.runner.runs.files import read_rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.metrics import with_todays_names
from distsgd.runner.simulator.run import simulate

pytestmark = [pytest.mark.multiproc, pytest.mark.slow, pytest.mark.gate, pytest.mark.parametrize("commit", [EIGHTH])]


@pytest.fixture(autouse=True)
def _in_the_users_folder(commit, tmp_path, monkeypatch):
    shutil.copytree(Path(__file__).parent / "users", tmp_path, dirs_exist_ok=True)
    with written_by(commit) as files:
        files.extractall(tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    yield
    for name in ("my_parts", "my_cnn"):
        sys.modules.pop(name, None)


def only_run(results):
    [run] = results.glob("runs/*/*/")
    return run


def records(results):
    run = RunFolder(only_run(results))
    return [*read_rows(run.rows_file(0)), *map(with_todays_names, read_rows(run.evaluations_file))]


@pytest.mark.parametrize("name", LINES)
def test_a_stopped_simulation_ends_as_the_finished_one(name):
    finished, stopped = (results_of(name, state) for state in ("finished", "stopped"))
    line = *LINES[name].split(), "cluster.compute.seconds=0.005"  # see CHANGELOG.md
    is_corrected = "clients=" in LINES[name]  # its command makes a new run, so only its stored settings continue it
    assert is_corrected or "already finished" in said(main, *line, f"results_dir={finished}")
    assert saved_step(stopped) > 0
    first = RunFolder(only_run(stopped)).evaluations_file
    first.write_text(first.read_text().replace('"virtual"', '"VIRTUAL"', 1))  # a new start would lose this mark

    if is_corrected:
        simulate(configured.whole(RunFolder(only_run(stopped)).config_file), only_run(stopped), torch.device("cpu"))
    else:
        said(main, *line, f"results_dir={stopped}")

    assert '"VIRTUAL"' in first.read_text()
    first.write_text(first.read_text().replace('"VIRTUAL"', '"virtual"'))
    assert RunFolder(only_run(stopped)).summary()["engine"] == "stacked"
    share = 1e-2 if "muon" in LINES[name] else 1e-7  # Muon computes in bfloat16, whose rounding depends on the CPU
    for row, old in zip(records(stopped), records(finished), strict=True):
        for key, value in old.items():  # a row's times are rounded
            tolerance = {"rel": share, "abs": 1.1e-6 if key.endswith("_s") else 1e-12}
            assert row[key] == (pytest.approx(value, **tolerance) if type(value) is float else value), key
    if is_corrected:
        assert "made again, because each worker drew" in said(main, *line, f"results_dir={finished}")
