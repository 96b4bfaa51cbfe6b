"""Appending to a run's files, replacing them atomically, and setting an attempt aside."""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from typing import Any

import pytest
from harness import configure
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from refusals import refused

from distsgd.runner.runs.files import RowWriter, read_json, read_rows, write_json
from distsgd.runner.runs.folder import RunFolder, check_writable, run_folder
from distsgd.runner.settings.identity import identity

values = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text()
patient = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
rows = st.lists(st.dictionaries(st.text(), values), max_size=8)


def write(path: Path, content: list[dict[str, Any]]) -> None:
    writer = RowWriter(path)
    for row in content:
        writer.write(row)
    writer.close()


@pytest.mark.slow
@patient
@given(rows, rows)
def test_rows_are_appended_and_come_back(first, second):
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "rows.jsonl"
        write(path, first)
        before = path.read_bytes()
        write(path, second)
        assert path.read_bytes().startswith(before)
        assert list(read_rows(path)) == first + second


@pytest.mark.slow
@patient
@given(rows, st.data())
def test_a_file_cut_anywhere_gives_the_rows_that_are_whole(content, data):
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "rows.jsonl"
        write(path, content)
        text = path.read_bytes()
        cut = data.draw(st.integers(0, len(text)))
        path.write_bytes(text[:cut])
        assert list(read_rows(path)) == content[: text[: cut + 1].count(b"\n")]  # a row needs no final newline


def test_rows_can_be_followed_while_they_are_written(tmp_path):
    writer = RowWriter(tmp_path / "rows.jsonl", flush_s=0.0)
    for step in range(3):
        writer.write({"step": step})
        assert list(read_rows(tmp_path / "rows.jsonl")) == [{"step": k} for k in range(step + 1)]
    writer.close()


def test_json_is_replaced_whole_and_leaves_nothing_behind(tmp_path):
    path = tmp_path / "summary.json"
    write_json(path, {"top1": 0.5})
    with path.open() as reader:  # a reader still has the old file open
        write_json(path, {"top1": 0.75, "loss": None})
        assert json.load(reader) == {"top1": 0.5}
    assert read_json(path) == {"top1": 0.75, "loss": None}
    assert [entry.name for entry in tmp_path.iterdir()] == ["summary.json"]


@pytest.mark.parametrize("text", ["", "{", "[1]", '"x"', "\x00"])
def test_what_is_no_json_object_is_none(tmp_path, text):
    assert read_json(tmp_path / "missing.json") is None
    (tmp_path / "x.json").write_text(text)
    assert read_json(tmp_path / "x.json") is None


def test_status_is_the_states_until_the_summary_stands(tmp_path):
    assert RunFolder(tmp_path).status() is None
    for word in ("queued", "running", "failed", "interrupted"):
        RunFolder(tmp_path).write_state(word, reason="because")
        assert RunFolder(tmp_path).status() == word
    state = read_json(tmp_path / "state.json")
    assert state is not None
    assert set(state) == {"status", "reason", "updated"}
    write_json(tmp_path / "summary.json", {})
    assert RunFolder(tmp_path).status() == "finished"


def test_set_aside_loses_nothing(tmp_path):
    for attempt in range(3):
        folder = tmp_path / "sgp" / "abc"
        (folder / "log").mkdir(parents=True)
        (folder / "log" / "rank.log").write_text(f"attempt {attempt}")
        RunFolder(folder).set_aside()
        assert not folder.exists()
    kept = sorted((tmp_path / "sgp" / ".earlier").glob("*/log/rank.log"))
    assert [path.parents[1].name for path in kept] == ["abc-1", "abc-2", "abc-3"]
    assert [path.read_text() for path in kept] == [f"attempt {attempt}" for attempt in range(3)]


def test_results_dir_that_cannot_be_written_is_refused(tmp_path):
    (tmp_path / "file").touch()
    with refused("results_dir", tmp_path / "file", mentions="Not a directory"):
        check_writable(str(tmp_path / "file"))
    check_writable(str(tmp_path / "new" / "folder"))
    with refused("results_dir", mentions="encoding"):
        check_writable(str(tmp_path / b"m\xfcller".decode(errors="surrogateescape")))
    assert list((tmp_path / "new" / "folder" / "runs").iterdir()) == []


def test_a_run_lives_under_its_experiment_or_its_algorithm(tmp_path, monkeypatch):
    plain = configure("nodes=2", results_dir=tmp_path)
    assert run_folder(plain) == tmp_path / "runs" / "allreduce" / identity(plain)
    named = configure("nodes=2", "experiment=demo", results_dir=tmp_path)
    assert run_folder(named) == tmp_path / "runs" / "demo" / identity(named)
    monkeypatch.setenv("HOME", str(tmp_path))
    at_home = configure("nodes=2", results_dir="'~/results'")
    assert run_folder(at_home).is_relative_to(tmp_path / "results")
