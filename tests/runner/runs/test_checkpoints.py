"""Only complete checkpoints count, the last two are kept, and loading one never runs code."""

from __future__ import annotations

import pickle
from pathlib import Path

import pytest
import torch

from distsgd.runner.errors import RunFailedError
from distsgd.runner.runs import checkpoints

CPU = torch.device("cpu")


class Touch:
    """An object that runs code when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, tuple[Path]]:
        return Path.touch, (self.path,)


def made(folder: Path, step: int, *, complete: bool = True) -> None:
    for rank in (0, 1):
        checkpoints.save(folder, step, rank, {"x": torch.full((3,), float(step)), "rank": rank})
    if complete:
        checkpoints.complete(folder, step, restarts=0)


def test_what_was_saved_comes_back(tmp_path: Path) -> None:
    made(tmp_path, 7)
    assert checkpoints.newest(tmp_path) == {"step": 7, "restarts": 0}
    for rank in (0, 1):
        content = checkpoints.load(tmp_path, 7, rank, CPU)
        assert content["rank"] == rank
        assert torch.equal(content["x"], torch.full((3,), 7.0))


def test_where_there_is_none(tmp_path: Path) -> None:
    assert checkpoints.newest(tmp_path) is None


def test_one_that_is_not_complete_is_none(tmp_path: Path) -> None:
    made(tmp_path, 3)
    made(tmp_path, 6, complete=False)
    assert checkpoints.newest(tmp_path) == {"step": 3, "restarts": 0}


def test_the_last_two_are_kept(tmp_path: Path) -> None:
    for step in (2, 4, 6):
        made(tmp_path, step)
    made(tmp_path, 7, complete=False)
    made(tmp_path, 100)
    assert sorted(path.name for path in (tmp_path / "checkpoints").iterdir()) == ["step-00000006", "step-00000100"]


def test_nothing_is_unpickled(tmp_path: Path) -> None:
    made(tmp_path, 1)
    torch.save({"x": Touch(tmp_path / "touched")}, tmp_path / "checkpoints/step-00000001/rank-00001.pt")
    with pytest.raises(pickle.UnpicklingError):
        checkpoints.load(tmp_path, 1, 1, CPU)
    assert not (tmp_path / "touched").exists()


@pytest.mark.parametrize("damage", ["empty", "cut", "zeros", "another run", "another step", "another rank"])
def test_a_damaged_one_is_refused(tmp_path: Path, damage: str) -> None:
    for folder, step, rank in (("aa", 1, 0), ("bb", 1, 0), ("aa", 2, 0), ("aa", 1, 1)):
        checkpoints.save(tmp_path / folder, step, rank, {"x": torch.ones(10_000)})
    whole = (path := checkpoints.file_of(tmp_path / "aa", 1, 0)).read_bytes()
    others = {"another run": ("bb", 1, 0), "another step": ("aa", 2, 0), "another rank": ("aa", 1, 1)}
    contents = {key: checkpoints.file_of(tmp_path / run, *at).read_bytes() for key, (run, *at) in others.items()}
    contents |= {"empty": b"", "cut": whole[:-9], "zeros": whole[:9000] + bytes(4096) + whole[9000 + 4096 :]}
    path.write_bytes(contents[damage])
    with pytest.raises(RunFailedError, match="rerun=true"):
        checkpoints.load(tmp_path / "aa", 1, 0, CPU)
