"""The tasks of a SLURM job find each other through the run's folder."""

import os
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from distsgd.core.real import interfaces
from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers import rendezvous, slurm_task
from distsgd.runner.settings.schema import Config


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


def on_machine(patch, own, names=None):
    """Pretend to be a machine with these addresses. It has a route to each network of which one is a part."""

    def route(host):
        remote = (names or {}).get(host, host)
        if not (local := [each for each in own if each.split(".")[0] == remote.split(".")[0]]):
            raise OSError("no such name, or no route")
        return min(local, key=lambda each: int(ip_address(each)) ^ int(ip_address(remote))), remote

    patch.setattr(interfaces, "addresses", lambda: dict.fromkeys(["127.0.0.1", *own], "eth"))
    patch.setattr(interfaces, "route", route)


def task(folder: Path, rank: int, host: str, timeout_s: int = 0, **slurm: str) -> str:
    """Start a task of a SLURM job on n1 to n3, whose names do not resolve. Return the address that torch gets."""
    variables = {"SLURM_JOB_ID": "7", "SLURM_JOB_NODELIST": "n[1-3]", "SLURMD_NODENAME": host, **slurm}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "environ", variables)
        on_machine(patch, [f"10.0.0.{host[1]}"])
        slurm_task._join(folder, config(timeout_s=timeout_s), rank, 0)
    assert (variables["RANK"], variables["WORLD_SIZE"]) == (str(rank), "3")
    return f"{variables['MASTER_ADDR']}:{variables['MASTER_PORT']}"


def test_rank_0_need_not_be_on_the_first_node(folder: Path) -> None:
    assert [task(folder, rank, host) for rank, host in enumerate(["n3", "n1", "n2"])] == [
        "127.0.0.1:20007",
        *["10.0.0.3:20007"] * 2,
    ]


@pytest.mark.parametrize("later", [{"SLURM_RESTART_COUNT": "1"}, {"SLURM_JOB_ID": "8"}], ids=["requeue", "resubmit"])
def test_the_address_of_an_earlier_attempt_is_ignored(
    later: dict[str, Any], folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    task(folder, 0, "n3")
    with pytest.raises(RunFailedError, match=r"rank 0 did not write its address .* launcher\.timeout_s"):
        task(folder, 1, "n1", **later)
    while_waiting(monkeypatch, lambda: task(folder, 0, "n2", **later))
    assert task(folder, 1, "n1", 1800, **later).startswith("10.0.0.2:")


def test_an_exported_address_is_used(folder):
    assert task(folder, 1, "n1", MASTER_ADDR="n3-ib") == "n3-ib:20007"


@pytest.mark.parametrize(
    ("names", "hints", "expected"),
    [
        ({"n1": "10.2.0.1"}, ["n1", "10.1.0.1"], "10.2.0.1"),
        ({}, ["n1", "10.2.0.1"], "10.2.0.1"),  # srun's address
        ({"n1": "127.0.1.1"}, ["n1", "127.0.0.1"], "10.1.0.1"),
        ({"n1": "10.9.9.9"}, ["n1", ""], "10.1.0.1"),  # a name server that answers everything
    ],
)
def test_the_address_is_one_of_rank_0_that_leads_there(names, hints, expected, monkeypatch):
    on_machine(monkeypatch, ["172.17.0.1", "10.1.0.2", "10.2.0.2"], names)
    first = ["127.0.0.1", "172.17.0.1", "192.168.0.1", "10.77.0.1", "10.1.0.1", "10.2.0.1", "fe80::1"]
    assert interfaces.address_of(first, hints) == expected


def test_without_a_route_the_task_says_what_to_export(monkeypatch):
    on_machine(monkeypatch, ["10.1.0.2"])
    with pytest.raises(RunFailedError, match=r"no route to rank 0 .*192.168.0.1.*MASTER_ADDR"):
        interfaces.address_of(["127.0.0.1", "192.168.0.1"], ["n1"])
