"""What the library does on macOS, on Windows and on a torch that is newer than we have tested."""

import os
import platform
import runpy
import socket
import subprocess
import sys
from pathlib import Path
from unittest import mock

import psutil
import pytest
import torch

import distsgd
from distsgd.core import resources, torch_shortcuts
from distsgd.core.elastic import spool
from distsgd.core.elastic.rendezvous import is_dead
from distsgd.core.network import sockets
from distsgd.core.real import interfaces
from distsgd.own_loop.gradients.idle_buckets import IdleBuckets


def test_windows_gets_one_sentence(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        with pytest.raises(ImportError, match="WSL 2"):
            distsgd.__getattr__("DistributedOptimizer")


def test_a_living_worker_is_told_from_a_dead_one_without_proc():
    with subprocess.Popen(["true"]) as ended:
        ended.wait()
    with mock.patch.object(Path, "exists", return_value=False):
        assert [is_dead({"machine": platform.node(), "pid": pid}) for pid in (os.getpid(), ended.pid)] == [False, True]


def test_calls_that_macos_lacks_have_a_fallback(monkeypatch):
    for name in ("posix_fallocate", "sched_getaffinity"):
        monkeypatch.delattr(os, name, raising=False)
    like = torch.empty(spool.MAPPED_BYTES, dtype=torch.uint8, device="meta")
    assert spool.in_a_file(like).shape == like.shape
    assert 1 <= resources.cores() <= os.cpu_count()


def test_addresses_have_no_scope_or_alias_and_ipv4_comes_first(monkeypatch):
    v4, v6 = socket.AF_INET, socket.AF_INET6
    cards = {
        "lo0": [(v4, "127.0.0.1"), (v6, "fe80::1%lo0")],
        "en0": [(psutil.AF_LINK, "02:00:00:00:00:01"), (v4, "10.0.0.1")],
        "en0:1": [(v4, "10.0.0.2")],
    }
    told = {name: [mock.Mock(family=family, address=each) for family, each in own] for name, own in cards.items()}
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: told)
    expected = [("127.0.0.1", "lo0"), ("10.0.0.1", "en0"), ("10.0.0.2", "en0"), ("fe80::1", "lo0")]
    assert [*interfaces.addresses().items()] == expected


def test_macos_has_its_own_name_for_the_loopback():
    with mock.patch.object(sys, "platform", "darwin"):
        assert runpy.run_path(interfaces.__file__)["LOOPBACK"] == "lo0"


@pytest.mark.parametrize("is_started", [True, False])
def test_a_closed_listener_frees_its_port_although_shutdown_does_nothing(is_started, monkeypatch):
    monkeypatch.setattr(sockets, "interrupt", lambda _: None)
    monkeypatch.setattr(sockets, "CONNECT_S", 60)
    listener = sockets.Listener(sockets.Address("127.0.0.1", 0), socket.socket.close)
    address = sockets.Address("127.0.0.1", listener.port)
    if is_started:
        listener.start()
        with sockets.connect(address) as connection:
            assert connection.recv(1) == b""  # it was served, so the listener waits for the next one
    listener.close()
    socket.create_server(address).close()


def test_used_memory_is_not_free_without_proc(monkeypatch):
    monkeypatch.setattr(resources, "_read", lambda _: "")
    monkeypatch.setattr(psutil, "virtual_memory", lambda: mock.Mock(available=12345))
    assert (resources.free_memory(), resources.below_peak()) == (12345, 0)


@pytest.mark.parametrize("is_tested", [True, False])
def test_an_untested_torch_keeps_ddps_buckets(is_tested, monkeypatch):
    monkeypatch.setattr(torch_shortcuts, "IS_TESTED", is_tested)
    memory = torch.zeros(8)
    ddp = mock.Mock(_lazy_init_ran=False, gradient_as_bucket_view=False, modules=list)
    ddp.reducer._get_zeros_like_grad_buckets.return_value = [mock.Mock(buffer=lambda: memory)]
    IdleBuckets(ddp, is_new=True)
    assert memory.untyped_storage().nbytes() == (0 if is_tested else 32)
