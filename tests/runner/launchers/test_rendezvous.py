"""The tasks of a SLURM job find each other through the run's folder."""

import os
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers import rendezvous, slurm_task
from distsgd.runner.schema import Config


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "log").mkdir()
    return tmp_path


def config(node: int = 0, timeout_s: int = 0) -> Config:
    return Config(
        {"nodes": 3, "gpus_per_node": 1, "servers": 0, "launcher": {"node_rank": node, "timeout_s": timeout_s}}
    )


def while_waiting(monkeypatch: pytest.MonkeyPatch, *events: Callable[[], object]) -> None:
    """Replace each pause between two looks into the folder with the next event."""
    rest = iter(events)
    clock = SimpleNamespace(monotonic=lambda: 0, sleep=lambda _: next(rest)())
    monkeypatch.setattr(rendezvous, "time", clock)


def task(folder: Path, rank: int, host: str, timeout_s: int = 0, **slurm: str) -> str:
    """Start a task of a SLURM job on n1 to n3; return the address that it gives to torch."""
    variables = {"SLURM_JOB_ID": "7", "SLURM_JOB_NODELIST": "n[1-3]", "SLURMD_NODENAME": host, **slurm}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "environ", variables)
        slurm_task._join(folder, config(timeout_s=timeout_s), slurm_task.Place(rank, 0))
    assert (variables["RANK"], variables["WORLD_SIZE"]) == (str(rank), "3")
    return f"{variables['MASTER_ADDR']}:{variables['MASTER_PORT']}"


def test_rank_0_need_not_be_on_the_first_node(folder: Path) -> None:
    assert [task(folder, rank, host) for rank, host in enumerate(["n3", "n1", "n2"])] == ["n3:20007"] * 3


@pytest.mark.parametrize("later", [{"SLURM_RESTART_COUNT": "1"}, {"SLURM_JOB_ID": "8"}], ids=["requeue", "resubmit"])
def test_the_address_of_an_earlier_attempt_is_ignored(
    later: dict[str, Any], folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    task(folder, 0, "n3")
    with pytest.raises(RunFailedError, match=r"rank 0 did not write its address .* launcher\.timeout_s"):
        task(folder, 1, "n1", **later)
    while_waiting(monkeypatch, lambda: task(folder, 0, "n2", **later))
    assert task(folder, 1, "n1", 1800, **later).startswith("n2:")
