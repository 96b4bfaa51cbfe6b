"""Checks on CPUs what GPU clusters rely on: timeouts, NCCL's rules, each thread's device, and the order of sums."""

from __future__ import annotations

import sys
import threading
from datetime import timedelta
from typing import Any
from unittest.mock import MagicMock

import pytest
import torch
import torch.distributed as dist
from harness import run_processes
from torch import Tensor

from distsgd.algorithms.decoupled_momentum import DeMo
from distsgd.algorithms.worker import Group
from distsgd.core.clock import TrainingClock
from distsgd.core.real.mesh import NO_TIMEOUT, Mesh, new_group
from distsgd.core.real.messages import Post
from distsgd.core.real.store import default_store
from distsgd.runner.launchers.process import describe_error
from distsgd.runner.runtimes.real import consistent_cut, group
from distsgd.runner.settings.schema import Config

CPU = torch.device("cpu")


@pytest.fixture
def alone(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The configuration of a run whose only process is this one."""
    monkeypatch.setattr(group, "rendezvous", lambda *_, **__: iter([(dist.HashStore(), 0, 1)]))
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)  # torch replaces it
    return Config({"backend": "gloo", "device": "cpu", "launcher": {"kind": "local", "timeout_s": 77}})


def timeout_s(processes: Any) -> float:
    return float(processes._get_backend(CPU).options._timeout.total_seconds())


def test_the_group_of_an_all_reduce_has_the_timeout_of_the_launcher(alone: Any) -> None:
    with group.process_group(alone):
        found = timeout_s(Mesh(1, "gloo").across(Group((0,))))
    assert found == 77


def reduce_without_rank_1() -> tuple[list[float], str]:
    mesh, message = Mesh(2, "gloo", asynchronous=True), ""
    usual = default_store().timeout
    dist.barrier()
    default_store().set_timeout(timedelta(seconds=3))
    both = new_group([0, 1])
    default_store().set_timeout(usual)
    if mesh.rank == 0:
        with pytest.raises(RuntimeError) as failure:
            dist.all_reduce(torch.ones(4), group=both)
        message = describe_error(failure.value)
    dist.barrier()
    return [timeout_s(mesh.inside), timeout_s(mesh.orders)], message


@pytest.mark.slow
@pytest.mark.multiproc
def test_an_all_reduce_gives_up_on_a_silent_worker_but_idle_processes_keep_waiting() -> None:
    [(timeouts, message), _] = run_processes(reduce_without_rank_1, 2)
    assert timeouts == [60, NO_TIMEOUT.total_seconds()]
    assert "3000ms" in message
    assert message.endswith("raise launcher.timeout_s")


@pytest.fixture
def on_nccl(alone: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Gloo stands in for NCCL, and binds the default group to a GPU as NCCL does in torch 2.15."""
    initialise = dist.init_process_group

    def bound(_: str, **settings: Any) -> None:
        initialise("gloo", **settings)
        dist.distributed_c10d._get_default_group().bound_device_id = torch.device("cuda", 0)

    monkeypatch.setattr(dist, "init_process_group", bound)
    return alone | {"backend": "nccl"}


def test_subgroups_are_not_split_from_the_communicator_of_all(on_nccl: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    split = MagicMock(return_value=None)
    monkeypatch.setattr(dist.distributed_c10d, "_get_split_source", split)
    with group.process_group(on_nccl):
        new_group([0])
    split.assert_not_called()


def test_all_ranks_use_nccl_once_before_any_exchange(on_nccl: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """An exchange may leave out a rank, as noloco does with an odd number of workers."""
    reduce = MagicMock(wraps=dist.all_reduce)
    monkeypatch.setattr(dist, "all_reduce", reduce)
    with group.process_group(on_nccl):
        groups = [call.kwargs.get("group") for call in reduce.call_args_list]
    assert groups == [None]


def test_threads_of_an_asynchronous_worker_use_its_gpu(monkeypatch: pytest.MonkeyPatch) -> None:
    current, seen = threading.local(), set()
    monkeypatch.setattr(torch.cuda, "set_device", lambda device: setattr(current, "gpu", device.index))
    monkeypatch.setattr(consistent_cut, "wait_until_quiet", lambda _: None)

    def note() -> None:
        seen.add((threading.current_thread().name, getattr(current, "gpu", 0)))

    worker = MagicMock(rank=0, size=1, servers=(), is_server=False)
    post = Post(worker, MagicMock(), torch.float32, torch.device("cuda", 3), 1)
    cut = consistent_cut.Cut(post, TrainingClock(note), lambda: None, note)
    cut.begin()
    cut.stand()
    post.run_beside(note)
    post.leave()
    post.close()
    assert seen == {("cut", 3), ("beside", 3)}


def test_demo_does_not_depend_on_the_order_in_which_a_gpu_adds(monkeypatch: pytest.MonkeyPatch) -> None:
    layers = [MagicMock(shape=(1,), place=slice(0, 1))]
    numbers, places = torch.tensor([[1e9], [-1e9], [3.0]]), torch.zeros(3, 1, dtype=torch.int32)
    assert DeMo().back(layers, torch.zeros(1), numbers, places).item() == 1
    add = Tensor.scatter_add_
    monkeypatch.setattr(Tensor, "scatter_add_", lambda x, dim, at, values: add(x, dim, at.flip(dim), values.flip(dim)))
    assert DeMo().back(layers, torch.zeros(1), numbers, places).item() == 1
