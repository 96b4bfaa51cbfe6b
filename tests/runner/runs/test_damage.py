"""A damaged record never stands for a result, and a file is replaced only by a whole one."""

import json
import math
import os
import shutil
import tarfile
from pathlib import Path

import pytest
import torch
from harness import configure

from distsgd.runner.errors import UnwritableError
from distsgd.runner.launchers.planned_runs import LaunchedRun, open_folder
from distsgd.runner.request.request import Request
from distsgd.runner.runs import archives, configured
from distsgd.runner.runs.files import write_output
from distsgd.runner.runs.finding import find_runs
from distsgd.runner.runs.folder import run_folder
from distsgd.runner.runs.run import damage, read_evaluations
from distsgd.runner.settings.identity import identity
from distsgd.runner.simulator.run import simulate

DAMAGES = {
    "empty": lambda whole, other: b"",
    "cut at a line": lambda whole, other: b"".join(whole.splitlines(keepends=True)[:3]),
    "cut within a line": lambda whole, other: whole[: len(whole) // 2 + 7],
    "without its first line": lambda whole, other: whole.partition(b"\n")[2],
    "zeros": lambda whole, other: whole[:50] + bytes(50) + whole[100:],
    "of another run": lambda whole, other: other,
    "missing": None,
}


def made(results: Path, seed: int) -> LaunchedRun:
    line = "problem=quadratic launcher=simulated nodes=2 gpus_per_node=1 steps=50 evaluation.every_steps=10"
    config = configure(*line.split(), f"seed={seed}", results_dir=str(results))
    open_folder(folder := run_folder(config), config, [])
    simulate(config, folder, torch.device("cpu"))
    return LaunchedRun(config, Request(), "", folder)


@pytest.mark.parametrize("name", ["summary.json", "evaluations.jsonl", "config.yaml"])
def test_a_damaged_run_has_not_finished_and_has_no_curve(tmp_path, name):
    run, other = made(tmp_path, 0), made(tmp_path, 1)
    assert run.done
    whole = (path := run.folder / name).read_bytes()
    for kind, spoil in DAMAGES.items():
        path.unlink() if spoil is None else path.write_bytes(spoil(whole, (other.folder / name).read_bytes()))
        assert not run.done, kind
        assert name in damage(run.folder), kind
        [found] = [each for each in find_runs(tmp_path) if each.folder == run.folder]
        assert read_evaluations(found)[0] == [] if name == "evaluations.jsonl" else found.summary is None, kind


def test_the_runs_that_come_along_are_whole():
    runs = find_runs(archives.COME_ALONG, "sgp")
    assert {damage(run.folder) for run in runs} == {None}


def test_an_archive_keeps_both_attempts_of_a_run(tmp_path):
    run, archive = made(tmp_path, 0), tmp_path / "theirs/runs/all.tar.xz"
    summary = run.files.summary()
    for seconds in (1.0, 2.0, 2.0):
        run.files.summary_file.write_text(json.dumps(summary | {"training_time_s": seconds}))
        assert archives.write(archive, tmp_path / "runs", [run.folder]) == 1
    shutil.rmtree(run.folder)
    assert [each.values["training_time_s"] for each in find_runs(tmp_path / "theirs")] == [2.0]
    with tarfile.open(archive) as files:
        kept = [json.load(files.extractfile(each)) for each in files if each.name.endswith("summary.json")]
    assert sorted(each["training_time_s"] for each in kept) == [1.0, 2.0]


def test_a_full_disk_leaves_the_earlier_output(tmp_path, monkeypatch):
    def full(_):
        raise OSError(28, "No space left on device")

    write_output(path := tmp_path / "table.tex", "old")
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(UnwritableError):
        write_output(path, "new")
    assert {each: each.read_text() for each in tmp_path.iterdir()} == {path: "old"}


def test_an_output_keeps_its_link_and_its_permissions(tmp_path):
    write_output(path := tmp_path / "paper/table.tex", "old")
    path.chmod(0o640)
    (link := tmp_path / "table.tex").symlink_to(path)
    write_output(link, "new")
    assert (link.is_symlink(), path.read_text(), path.stat().st_mode & 0o777) == (True, "new", 0o640)


@pytest.mark.parametrize(
    "value",
    [r"\${x}", "1e3", "yes", "2024-01-01", "1:30", "0o7", "é\n\nb: c", "???", "", 1e-7, math.inf, {1: [None, "1_0"]}],
)
def test_no_setting_makes_a_configuration_look_damaged(tmp_path, value):
    config = configure("launcher=simulated", results_dir=str(tmp_path))
    config["algorithm"]["own"] = value
    open_folder(folder := run_folder(config), config, [])
    assert identity(configured.read_only(folder / "config.yaml")) == folder.name
