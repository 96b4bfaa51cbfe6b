"""What only matters on GPUs or on several machines, with stand-ins for them."""

import os
from types import SimpleNamespace
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from loops import on_ranks, train, wrapped

from distsgd.core.real import interfaces
from distsgd.own_loop.diagnosis import nans
from distsgd.own_loop.ranks import gloo_interface
from distsgd.own_loop.ranks.layout import Layout
from distsgd.own_loop.steps import plain_arithmetic

GPU = torch.device("cuda", 2)


@on_ranks(2)
def test_nccl_groups_are_opened_on_the_models_gpu():
    real, asked = dist.new_group, []

    def new_group(ranks, backend, device_id=None, **options):
        asked.append((backend, device_id))
        return real(ranks, backend="gloo", **options)

    with (
        mock.patch.multiple(dist, new_group=new_group, get_backend_config=lambda: "cuda:nccl", all_reduce=mock.Mock()),
        mock.patch.object(torch, "zeros", lambda *size, device=None, zeros=torch.zeros, **rest: zeros(*size, **rest)),
    ):
        Layout(None, sharded=False, device=GPU, timeout_s=10)
    assert asked == [("gloo", None), ("cpu:gloo,cuda:nccl", GPU)]


def test_the_method_runs_with_the_models_gpu_as_the_current_one():
    with mock.patch.multiple(torch.cuda, is_initialized=lambda: True, device=mock.MagicMock()), plain_arithmetic(GPU):
        torch.cuda.device.assert_called_once_with(GPU)


@on_ranks(2)
def test_the_host_waits_only_for_means():
    model, optimizer = wrapped("diloco", period=4)
    optimizer._participant._stepper.worker.mesh.host_staged = False
    with mock.patch.object(torch.cuda, "current_stream") as stream:
        train(model, optimizer, 9)
    assert stream().synchronize.call_count == 2


def test_a_gpus_sums_are_read_many_at_a_time():
    weights = SimpleNamespace(sum=lambda: torch.ones(()), dtype=torch.float32, is_cpu=False)
    looking = nans.Nans(SimpleNamespace(home=weights), rank=0)
    reads = []
    with (
        mock.patch.object(torch.Tensor, "item", side_effect=AssertionError("reads a single sum")),
        mock.patch.object(torch.Tensor, "tolist", lambda sums: reads.append(len(sums)) or [1.0] * len(sums)),
    ):
        for step in range(nans.LAG):
            assert not reads
            looking.look(step, nans.Cause.OWN_STEP)
    assert reads == [nans.LAG]


@pytest.mark.parametrize(
    ("own_name", "variable", "expected"),
    [("127.0.1.1", None, "eth7"), ("10.0.0.2", None, None), ("127.0.1.1", "lo", None)],
)
def test_gloo_gets_an_interface_if_the_hosts_name_leads_nowhere(own_name, variable, expected, monkeypatch):
    store = dist.TCPStore("127.0.0.1", 0, 1, is_master=True)
    monkeypatch.setattr(gloo_interface, "default_store", lambda: dist.PrefixStore("default", store))
    monkeypatch.setattr(gloo_interface, "dist", SimpleNamespace(get_rank=lambda: 0, get_world_size=lambda: 1))
    monkeypatch.setattr(interfaces, "route", lambda _: ("10.0.0.2", "10.0.0.1"))
    monkeypatch.setattr(interfaces, "addresses", lambda: {"10.0.0.2": "eth7"})
    monkeypatch.setattr(gloo_interface.socket, "getaddrinfo", lambda *_: [(0, 0, 0, "", (own_name, 0))])
    monkeypatch.delenv("GLOO_SOCKET_IFNAME", raising=False)
    if variable:
        monkeypatch.setenv("GLOO_SOCKET_IFNAME", variable)
    found = gloo_interface.reachable_interface()
    assert found == expected
    with gloo_interface.using_interface(found):
        assert os.environ.get("GLOO_SOCKET_IFNAME") == (expected or variable)
    assert os.environ.get("GLOO_SOCKET_IFNAME") == variable
