"""The machines of a run find each other through its folder, and say whom they wait for."""

import os
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers import rendezvous, slurm_task
from distsgd.runner.runs.folder import RunFolder


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "log").mkdir()
    return tmp_path


def config(node: int = 0, timeout_s: int = 0) -> Any:
    return {"nodes": 3, "gpus_per_node": 1, "servers": 0, "launcher": {"node_rank": node, "timeout_s": timeout_s}}


def while_waiting(monkeypatch: pytest.MonkeyPatch, *events: Callable[[], object]) -> None:
    """Replace each pause between two looks into the folder with the next event."""
    rest = iter(events)
    clock = SimpleNamespace(monotonic=lambda: 0, sleep=lambda _: next(rest)())
    monkeypatch.setattr(rendezvous, "time", clock)


@pytest.mark.parametrize(("node", "awaited"), [(0, "nodes 1, 2"), (2, "node 0")])
def test_a_node_says_at_once_whom_it_waits_for_and_that_the_folder_must_be_shared(
    node: int, awaited: str, folder: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    while_waiting(monkeypatch, interrupt)
    with pytest.raises(KeyboardInterrupt):
        rendezvous.meet(folder, config(node, 1800))
    [line] = capsys.readouterr().out.splitlines()
    assert line.startswith(f"waiting for {awaited}")
    assert "results_dir must be on a file system that all machines share" in line
    assert line.endswith(str(folder))


def test_only_the_missing_nodes_are_named(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reasons = []

    def arrive(node: int, missing: int) -> None:
        reasons.append(RunFolder(folder).state()["reason"])
        with pytest.raises(RunFailedError, match=f"^node {missing} did not join"):
            rendezvous.meet(folder, config(node))

    while_waiting(monkeypatch, lambda: arrive(1, missing=2), lambda: arrive(2, missing=0))
    rendezvous.meet(folder, config(0, 1800))
    assert reasons == ["waiting for nodes 1, 2", "waiting for node 2"]
    assert RunFolder(folder).status() == "running"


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
