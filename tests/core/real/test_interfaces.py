"""A run chooses the right network interface on differently configured machines."""

from __future__ import annotations

import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch.distributed as dist

from distsgd.core.real import interfaces
from distsgd.core.real.interfaces import interface
from distsgd.runner.errors import RunFailedError


def test_this_machine_has_a_loopback():
    assert interfaces.addresses()["127.0.0.1"] == "lo"
    assert interfaces.route("127.0.0.1") == ("127.0.0.1", "127.0.0.1")


@pytest.mark.skipif("::1" not in interfaces.addresses(), reason="there is no IPv6 here")
@pytest.mark.parametrize("typed", ["::1", "[::1]"])
def test_ipv6_is_supported(typed):
    assert interfaces.route(typed) == ("::1", "::1")


def test_the_address_that_can_be_reached_is_taken(monkeypatch):
    """A name may also resolve to an IPv4 address on a network that only has IPv6."""
    nowhere = (socket.AF_INET, socket.SOCK_DGRAM, 17, "", ("127.0.0.1", -1))
    here = (socket.AF_INET, socket.SOCK_DGRAM, 17, "", ("127.0.0.1", 1))

    class Probe(socket.socket):
        def connect(self, there):
            if there[1] < 0:
                raise OSError(101, "Network is unreachable")
            super().connect(there)

    monkeypatch.setattr(interfaces.socket, "socket", Probe)
    monkeypatch.setattr(interfaces.socket, "getaddrinfo", lambda *_, **__: [nowhere, here])
    assert interfaces.route("node-a") == ("127.0.0.1", "127.0.0.1")
    monkeypatch.setattr(interfaces.socket, "getaddrinfo", lambda *_, **__: [nowhere])
    with pytest.raises(OSError, match="unreachable"):
        interfaces.route("node-a")


def chosen(seen: list[tuple[str, str]], monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return each process's interface, given its own address and the address it sees for the first machine."""
    store, ways = dist.HashStore(), {}
    monkeypatch.setenv("MASTER_ADDR", "node-a")
    monkeypatch.setenv("MASTER_PORT", "29500")
    monkeypatch.setattr(interfaces, "addresses", lambda: {"10.0.0.1": "eth1", "10.0.0.2": "eth7", "127.0.0.1": "lo"})

    class Store:
        """The two methods of a store that `interface` uses."""

        set, multi_get = store.set, store.multi_get

    with ThreadPoolExecutor(len(seen)) as pool:

        def run(rank: int) -> str:
            ways[threading.get_ident()] = seen[rank]
            return interface(Store(), rank, len(seen))  # type: ignore[arg-type]

        monkeypatch.setattr(interfaces, "route", lambda *_: ways[threading.get_ident()])
        return list(pool.map(run, range(len(seen))))


def test_a_machine_that_calls_itself_127_0_1_1_learns_its_address_from_the_others(monkeypatch):
    own, others = ("127.0.0.1", "127.0.1.1"), ("10.0.0.2", "10.0.0.1")
    assert chosen([own, own, others, others], monkeypatch) == ["eth1", "eth1", "eth7", "eth7"]
    assert chosen([own, own], monkeypatch) == ["lo", "lo"]  # all are on one machine
    assert chosen([("10.0.0.1", "10.0.0.1"), others], monkeypatch) == ["eth1", "eth7"]


@pytest.mark.parametrize(
    ("gloo", "nccl", "unfit"),
    [
        (None, None, set()),
        ("lo", "lo", set()),
        ("ib0", None, {"GLOO_SOCKET_IFNAME"}),
        ("lo,ib0", "l", {"GLOO_SOCKET_IFNAME"}),
        ("", "=l", {"GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME"}),
        ("lo", "^ib0", set()),
        ("lo", "ib,=lo", {"NCCL_SOCKET_IFNAME"}),
    ],
)
def test_interfaces_that_another_program_has_named(gloo, nccl, unfit, monkeypatch):
    monkeypatch.setattr(interfaces, "addresses", lambda: {"127.0.0.1": "lo", "10.0.0.1": "eth0"})
    for name, value in (("GLOO_SOCKET_IFNAME", gloo), ("NCCL_SOCKET_IFNAME", nccl)):
        monkeypatch.delenv(name, raising=False)
        if value is not None:
            monkeypatch.setenv(name, value)
    assert {*interfaces.unfit()} == unfit
    if any(os.environ[name] for name in unfit):
        with pytest.raises(RunFailedError, match=r"_SOCKET_IFNAME=.*no such network interface.* eth0$"):
            interfaces.settle_variables(several_machines=True)
    interfaces.settle_variables(several_machines=False)
    assert not unfit & {*os.environ}
