"""Tests writing a run's files on a full disk. /dev/full stands in for the disk."""

import contextlib
import os
import uuid
from pathlib import Path
from typing import NoReturn

import pytest
import torch
from harness import configure

from distsgd.runner.errors import ConfigError, RunFailedError, UnwritableError
from distsgd.runner.launchers.planned_runs import open_folder
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.files import RowWriter, read_json, unwritable, write_json
from distsgd.runner.runs.folder import RunFolder, check_writable

NO_ROOM = r"cannot be written \(No space left on device\)"


def fill(path: Path) -> Path:
    """Make writes to this path fail as on a full disk."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to("/dev/full")
    return path


def next_to(path: Path) -> Path:
    """Return the temporary file that is written first and then renamed."""
    return path.with_name(f".{path.name}.{'0' * 12}")


@pytest.fixture(autouse=True)
def known_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uuid, "uuid4", lambda: uuid.UUID(int=0))


def test_rows_name_the_file(tmp_path):
    writer = RowWriter(fill(tmp_path / "rank-00000.jsonl"), flush_s=1e9)
    writer.flushed = float("inf")
    writer.write({"loss": 0.5})
    with pytest.raises(RunFailedError, match=rf"rank-00000.jsonl: {NO_ROOM}; make room there, or choose another"):
        writer.flush()
    with contextlib.suppress(OSError):
        writer.file.close()  # which tries to write the row again


def test_what_was_there_stays(tmp_path):
    path = tmp_path / "summary.json"
    write_json(path, {"top1": 0.9})
    fill(next_to(path))
    with pytest.raises(UnwritableError, match=rf"summary.json: {NO_ROOM}"):
        write_json(path, {"top1": 0.1})
    assert read_json(path) == {"top1": 0.9}
    assert list(tmp_path.iterdir()) == [path]  # a half-written file would waste space


def test_a_state_can_be_written_all_the_same(tmp_path):
    """state.json is overwritten in place, which needs no new disk block."""
    RunFolder(tmp_path).write_state("running", "long ago" * 20)
    fill(next_to(tmp_path / "state.json"))
    RunFolder(tmp_path).write_state("failed", "no room\nTraceback ..." + "x" * 10_000)
    assert RunFolder(tmp_path).status() == "failed"
    assert (read_json(tmp_path / "state.json") or {})["reason"] == "no room"


def test_a_checkpoint_says_it_in_these_words_too(tmp_path):
    """Torch's own error would only mention an archive of the wrong length."""
    path = tmp_path / "checkpoints/step-00000007/rank-00000.pt"
    fill(next_to(path))
    with pytest.raises(UnwritableError, match=NO_ROOM):
        checkpoints.save(tmp_path, 7, 0, {"x": torch.zeros(100_000)})
    assert list(path.parent.iterdir()) == []


@pytest.fixture
def full(monkeypatch: pytest.MonkeyPatch) -> None:
    """No file can be written."""

    def write(*_: object, **__: object) -> NoReturn:
        raise OSError(28, os.strerror(28))

    monkeypatch.setattr(Path, "write_bytes", write)
    monkeypatch.setattr(Path, "write_text", write)


def test_it_is_refused_before_a_run(tmp_path, full):
    with pytest.raises(ConfigError, match=rf"results_dir=.*: {NO_ROOM}; choose another"):
        check_writable(str(tmp_path))
    assert str(unwritable(tmp_path)).startswith(str(tmp_path))
    assert list((tmp_path / "runs").iterdir()) == []


def test_a_run_that_cannot_begin_leaves_nothing(tmp_path, request):
    config = configure()
    request.getfixturevalue("full")
    with pytest.raises(UnwritableError, match=NO_ROOM):
        open_folder(tmp_path / "abc", config, [])
    assert list(tmp_path.iterdir()) == []
