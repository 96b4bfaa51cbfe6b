"""An archive of runs is read like the folder that it was made of."""

from __future__ import annotations

import json
import shutil
import tarfile
from pathlib import Path

import pytest
from fake_runs import write_run
from typer.testing import CliRunner

from distsgd.runner.experiments import app
from distsgd.runner.runs.finding import find_runs


@pytest.fixture
def results(tmp_path: Path) -> Path:
    for identity in ("aa", "bb", "cc"):
        write_run(tmp_path, identity=identity, experiment="sgp/table1", seed=int(identity, 16), algorithm="sgp")
    write_run(tmp_path, identity="dd", experiment="sgp/table1", status="failed")
    return tmp_path


def said(*typed: str | Path) -> str:
    done = CliRunner().invoke(app, [*map(str, typed)])
    assert done.exit_code == 0, done.output
    return done.stdout


@pytest.mark.parametrize("experiment", ["sgp/table1", "sgp"])
def test_every_report_has_its_runs(results: Path, experiment: str) -> None:
    asked = [
        ("list", "--format", "json"),
        ("table", "--by", "seed,algorithm.overlap", "--format", "json"),
        ("curves",),
    ]
    asked = [(*each, "--where", "status=finished") for each in asked]
    before = [said(*each, "--results-dir", results) for each in asked]
    written = results / f"runs/{experiment}.tar.xz"
    assert "3 runs" in said("archive", experiment, "--output", written, "--results-dir", results)
    shutil.rmtree(results / "runs" / experiment)
    assert [said(*each, "--results-dir", results) for each in asked] == before
    assert len(find_runs(results, "sgp/table1" if experiment == "sgp" else experiment)) == 3


def test_what_has_been_unpacked_counts_once(results: Path) -> None:
    said("archive", "sgp/table1", "--output", results / "runs/sgp/table1.tar.xz", "--results-dir", results)
    shutil.rmtree(results / "runs/sgp/table1/cc")
    summary = results / "runs/sgp/table1/aa/summary.json"
    summary.write_text(json.dumps(json.loads(summary.read_text()) | {"top1_mean_model": 0.125}))
    runs = {run.identity: run for run in find_runs(results)}
    assert {*runs} == {"aa", "bb", "cc", "dd"}
    assert runs["aa"].values["top1"] == 0.125


def test_a_damaged_one_is_named(results: Path) -> None:
    (results / "runs/sgp/more.tar.xz").write_bytes(b"no archive")
    [wrong] = [run.problem for run in find_runs(results) if run.status == "foreign"]
    assert wrong is not None
    assert "more.tar.xz: cannot be read as an archive of runs" in wrong


def test_nothing_finished_makes_none(results: Path) -> None:
    done = CliRunner().invoke(app, ["archive", "--where", "status=failed", "--results-dir", str(results)])
    assert done.exit_code == 1
    assert "none of these runs has finished" in done.stderr
    assert not (results / "archives").exists()


def members(archive: Path) -> dict[str, bytes]:
    with tarfile.open(archive) as files:
        return {each.name: files.extractfile(each).read() for each in files}  # type: ignore[union-attr]


def test_it_keeps_its_runs_and_never_takes_a_damaged_one_instead(results: Path) -> None:
    said("archive", "--results-dir", results)
    before = members(archive := results / "archives/all.tar.xz")
    shutil.rmtree(results / "runs/sgp/table1/aa")
    (results / "runs/sgp/table1/bb/evaluations.jsonl").write_text("")
    write_run(results, identity="ee", experiment="sgp/table1")
    assert "4 runs" in said("archive", "--results-dir", results)
    assert members(archive).items() > before.items()


def test_a_damaged_one_is_not_replaced(results: Path) -> None:
    said("archive", "--results-dir", results)
    archive = results / "archives/all.tar.xz"
    for content in (archive.read_bytes()[:-20], b""):
        archive.write_bytes(content)
        assert CliRunner().invoke(app, ["archive", "--results-dir", str(results)]).exit_code == 2
        assert archive.read_bytes() == content


def test_it_has_the_code_the_command_and_the_versions(tmp_path: Path) -> None:
    folder = write_run(tmp_path / "mine", identity="aa", code="3fa9c1")
    (folder / "overrides.txt").write_text("seed=0\n")
    (folder / "environment.json").write_text(json.dumps({"torch": "2", "host": "h", "variables": {"A": "b"}}))
    for code in ("3fa9c1", "000000"):
        (tmp_path / "mine/code" / code / "lab").mkdir(parents=True)
        (tmp_path / "mine/code" / code / "lab/config.yaml").write_text(code)
    sent, passed_on = tmp_path / "theirs/runs/sent.tar.xz", tmp_path / "on.tar.xz"
    said("archive", "-o", sent, "--results-dir", tmp_path / "mine")
    said("archive", "sent", "-o", passed_on, "--results-dir", tmp_path / "theirs")
    files = members(sent)
    assert members(passed_on) == files
    assert {name: files[name] for name in files if name.startswith("code/")} == {
        "code/3fa9c1/lab/config.yaml": b"3fa9c1"
    }
    assert (files["sgp/aa/overrides.txt"], json.loads(files["sgp/aa/environment.json"])) == (
        b"seed=0\n",
        {"torch": "2"},
    )
    shutil.unpack_archive(sent, tmp_path / "unpacked/runs", filter="data")
    for place in ("theirs", "unpacked"):
        assert [run.identity for run in find_runs(tmp_path / place)] == ["aa"]
