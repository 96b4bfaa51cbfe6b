"""Each run counts once, even after its folder was copied, linked, synchronised or edited."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest
from fake_runs import write_run
from typer.testing import CliRunner

from distsgd.runner.experiments import app
from distsgd.runner.runs.files import read_json


@pytest.fixture
def results(tmp_path: Path) -> Path:
    for seed in range(2):
        write_run(tmp_path, identity=f"00{seed}", seed=seed)
    return tmp_path


def counted(results: Path, *asked: str) -> tuple[int, list[str]]:
    """Return the number of runs in the table, and the lines on stderr."""
    done = CliRunner().invoke(app, ["table", *asked, "--format", "json", "--results-dir", str(results)])
    assert done.exit_code == 0, done.output
    return sum(row["runs"] for row in json.loads(done.stdout)["rows"]), done.stderr.splitlines()


@pytest.mark.parametrize("name", ["sgp copy", "backup/2026/sgp", "sgp/sgp", "results/runs/sgp"])
def test_a_copied_folder_counts_once_and_is_named(results, name):
    copy = results / "runs" / name
    shutil.copytree(results / "runs/sgp", results / "copy")
    copy.parent.mkdir(parents=True, exist_ok=True)
    (results / "copy").rename(copy)
    assert counted(results) == (2, [f"skipped {copy}: 2 runs in it are copies of those in {results / 'runs/sgp'}"])


def test_a_copy_counts_where_there_is_no_other(results):
    (results / "runs/sgp").rename(results / "runs/kept")
    shutil.copytree(results / "runs/kept/000", results / "runs/old/000")
    (results / "runs/old/000/summary.json").unlink()  # copied before the run finished
    (results / "runs/old/000/state.json").write_text('{"status": "interrupted"}')
    there, kept = results / "runs/old/000", results / "runs/kept"
    assert counted(results) == (2, [f"skipped {there}: is a copy of the run in {kept}"])


def test_a_copied_run_beside_its_original_is_named(results):
    shutil.copytree(results / "runs/sgp/000", results / "runs/sgp/000 (1)")
    number, [told] = counted(results)
    assert number == 2
    assert "000 (1)" in told


def test_the_same_run_of_two_experiments_is_in_both(results):
    write_run(results, identity="000", experiment="mine")
    assert counted(results, "mine") == (1, [])
    assert counted(results) == (3, [])


def test_links_are_followed_and_never_in_circles(results, tmp_path_factory):
    elsewhere = tmp_path_factory.mktemp("elsewhere") / "sgp"
    (results / "runs/sgp").rename(elsewhere)
    (results / "runs/sgp").symlink_to(elsewhere)
    (elsewhere / "again").symlink_to(elsewhere)
    (results / "runs/all").symlink_to(results / "runs")
    assert counted(results, "sgp") == (2, [])
    assert counted(results) == (2, [])


def test_what_systems_and_clouds_leave_is_no_run(results):
    for name in ("desktop.ini", "Thumbs.db", ".DS_Store", "sgp/desktop.ini", "sgp/000/summary (1).json"):
        (results / "runs" / name).write_text("{")
    (results / "runs/sgp/000/summary (conflicted copy).json").write_text("{}")
    assert counted(results) == (2, [])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_files_that_an_editor_has_saved_anew_are_read(results, encoding):
    for path in (results / "runs/sgp/000").iterdir():
        path.write_bytes(path.read_text().replace("\n", "\r\n").encode(encoding))
    assert read_json(results / "runs/sgp/000/summary.json") == json.loads(
        (results / "runs/sgp/000/summary.json").read_bytes()
    )
    assert counted(results, "--where", "algorithm.worker=node") == (2, [])
    done = CliRunner().invoke(app, ["curves", "--results-dir", str(results)])
    assert (done.exit_code, done.stderr, len(done.stdout.splitlines())) == (0, "", 21)


def test_a_run_whose_configuration_is_missing_is_named_by_a_filter_that_needs_it(results):
    path = results / "runs/sgp/000/config.yaml"
    path.unlink()
    told = f"skipped {path}: cannot be read (No such file or directory); it is needed for algorithm.worker"
    assert counted(results, "--where", "algorithm.worker=node") == (1, [told])
    assert counted(results, "--where", "nodes=4") == (2, [])
    status = CliRunner().invoke(app, ["status", "--where", "algorithm.worker=node", "--results-dir", str(results)])
    assert (status.exit_code, status.stderr.strip()) == (0, told)


@pytest.mark.parametrize("number", ["NaN", "Infinity", "-Infinity", "1e999"])
def test_numbers_that_json_has_not_end_no_report(results, number):
    summary = results / "runs/sgp/000/summary.json"
    keys = ("top1_mean_model", "loss_mean_model", "epoch_time_s", "training_time_s", "bytes_sent", "epochs")
    content = json.loads(summary.read_text()) | dict.fromkeys(keys, "here")
    summary.write_text(json.dumps(content).replace('"here"', number))
    assert counted(results)[0] == 2
    for command in ("list", "curves"):
        done = CliRunner().invoke(app, [command, "--results-dir", str(results)])
        assert done.exit_code == 0, done.output


@pytest.mark.skipif(os.geteuid() == 0, reason="root writes everywhere")
def test_results_that_cannot_be_written_are_read(results):
    for folder, _, _ in os.walk(results / "runs", topdown=False):
        Path(folder).chmod(0o500)
    assert counted(results) == (2, [])


def test_a_hidden_link_to_itself_is_ignored(results):
    (results / "runs/sgp/.latest").symlink_to(".latest")
    assert counted(results) == (2, [])
