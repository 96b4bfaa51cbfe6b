"""Two workers get one link, whoever can dial, and their messages arrive whole and in order."""

import contextlib
import queue
import socket
import subprocess
import sys
import threading
import time
from unittest import mock

import pytest
import torch
from refusals import refused

from distsgd.core.elastic import connections
from distsgd.core.elastic.connections import Connections
from distsgd.core.elastic.endpoint import endpoint
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.server import Server
from distsgd.core.network import dialling
from distsgd.core.network.sockets import Address

HOST = "127.0.0.1"


@contextlib.contextmanager
def pair(reachable, others=1):
    """Yield workers a and b, and what each receives. Only the `reachable` ones can be dialled."""
    with contextlib.ExitStack() as stack:
        (closed := stack.enter_context(socket.socket())).bind((HOST, 0))
        server = stack.enter_context(contextlib.closing(Server(Address(HOST, 0))))
        relay, arrived = Client(Address(HOST, server.port)).relay, {name: queue.SimpleQueue() for name in "ab"}

        def worker(name):
            put = arrived[name].put
            made = Connections(name, HOST, lambda _, *message: put(message), lambda: put("lost"), 0, relay, others)
            return stack.enter_context(contextlib.closing(made))

        a, b = map(worker, "ab")
        for own, other in ((a, b), (b, a)):
            own.dial(other.name, HOST, other.port if other.name in reachable else closed.getsockname()[1])
        yield a, b, arrived


@pytest.mark.slow_after_first
@pytest.mark.parametrize("secret", ["", "the secret of these tests"])
@pytest.mark.parametrize("streams", [1, 3])
@pytest.mark.parametrize("reachable", ["ab", "a", "b", ""])
def test_messages_arrive_both_ways(reachable, streams, secret, monkeypatch):
    monkeypatch.setenv("DISTSGD_SECRET", secret)
    monkeypatch.setattr(dialling, "STREAM_S", 1e-9)
    monkeypatch.setattr(dialling, "MOST_STREAMS", streams)
    sent = [torch.randn(length) for length in (0, 1, 700_001, 5, 65_536, 300_000)]
    with pair(reachable) as (a, b, arrived):
        for number, x in enumerate(sent):
            a.send("b", (number,), [x, "a"])
            b.send("a", (number,), [x, "b"])
        for own, other in ((a, "b"), (b, "a")):
            for number, x in enumerate(sent):
                key, (found, sender) = arrived[own.name].get(timeout=60)
                assert (key, sender, torch.equal(found, x)) == ((number,), other, True)
            [link] = own.peer(other).sockets
            assert len(getattr(link, "streams", [link])) == streams
            assert own.peer(other).link.is_relayed == (not reachable)
        a.close()
        assert arrived["b"].get(timeout=60) == "lost"


@pytest.mark.parametrize(("others", "streams"), [(2, 16), (8, 4), (31, 1), (63, 1)])
def test_relayed_links_have_fewer_streams_among_many_workers(others, streams, monkeypatch):
    monkeypatch.setattr(dialling, "STREAM_S", 1e-9)
    with pair("", others) as (a, _, arrived):
        a.send("b", ("hello",))
        arrived["b"].get(timeout=60)
        [link] = a.peer("b").sockets
        assert len(getattr(link, "streams", [link])) == streams


@pytest.mark.parametrize(("trips_s", "streams"), [([0.1, 0.05, 0.001], 1), ([0.5, *[0.041] * dialling.PINGS], 6)])
def test_only_a_link_whose_round_trips_are_all_long_gets_more_streams(trips_s, streams, monkeypatch):
    def monotonic():
        """Each thread sees these round trips, and then none that takes time."""
        return next(vars(own).setdefault("times", (at_s for each in trips_s for at_s in (0.0, each))), 0.0)

    own = threading.local()
    monkeypatch.setattr(dialling, "time", mock.Mock(monotonic=monotonic, sleep=time.sleep))
    with pair("b") as (a, _, arrived):
        a.send("b", ("hello",))
        arrived["b"].get(timeout=60)
        [link] = a.peer("b").sockets
        assert len(getattr(link, "streams", [link])) == streams


SERVER_WITH_A_CHILD = """
import os, resource, socket
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 512))
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.server import Server
from distsgd.core.network.sockets import Address

server = Server(Address("127.0.0.1", 0))
Client(Address("127.0.0.1", server.port)).names("")
assert resource.getrlimit(resource.RLIMIT_NOFILE) == (512, 512)
if os.fork() == 0:
    print(server.port, flush=True)
    input()
os._exit(0)
"""


def test_a_server_may_open_many_files_and_its_child_does_not_keep_the_port():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", SERVER_WITH_A_CHILD], **pipes) as parent:
        port = int(parent.stdout.readline())
        assert parent.wait(60) == 0
        Server(Address(HOST, port)).close()
        parent.communicate("\n")


@pytest.mark.parametrize("secret", ["", "the secret of these tests"])
def test_with_a_secret_not_even_the_relay_sees_a_message(secret, monkeypatch):
    monkeypatch.setenv("DISTSGD_SECRET", secret)
    seen, sendall = [], socket.socket.sendall
    monkeypatch.setattr(socket.socket, "sendall", lambda own, data: seen.append(bytes(data)) or sendall(own, data))
    with pair("") as (a, _, arrived):
        a.send("b", ("the weights",))
        assert arrived["b"].get(timeout=60) == (("the weights",), [])
    assert (b"the weights" in b"".join(seen)) == (not secret)


@pytest.mark.parametrize("reachable", ["a", "b"])
def test_a_link_that_loses_large_packets_gives_way_to_the_relay(reachable, monkeypatch):
    def connect(address, dial=dialling.connect):
        whole = dial(address)
        return mock.Mock(wraps=whole, sendall=lambda data: len(data) > 1500 or whole.sendall(data))

    monkeypatch.setattr(dialling, "connect", connect)
    monkeypatch.setattr(dialling, "PROBE_S", 0.1)
    with pair(reachable) as (a, _, arrived):
        a.send("b", (), [x := torch.randn(10_000)])
        assert torch.equal(arrived["b"].get(timeout=60)[1][0], x)
        assert a.peer("b").link.is_relayed


def test_a_message_beyond_the_limit_ends_the_link(monkeypatch):
    monkeypatch.setattr(connections, "MOST_BYTES", 39)
    with pair("ab") as (a, _, arrived):
        a.send("b", (), [torch.zeros(5), torch.zeros(5)])
        assert arrived["b"].get(timeout=60) == "lost"


@pytest.mark.parametrize(
    ("port", "address", "listens", "announced"),
    [
        ("", "", (HOST, 0), (HOST, 7)),
        ("4000", "home.invalid", ("", 4001), ("home.invalid", 7)),
        ("4000", "[::1]:5000", ("", 4001), ("::1", 5001)),
        ("", "::1", ("", 0), ("::1", 7)),
    ],
)
def test_the_port_and_the_announced_address(port, address, listens, announced, monkeypatch):
    for name, value in {"DISTSGD_PORT": port, "DISTSGD_ADDRESS": address, "LOCAL_RANK": "1"}.items():
        monkeypatch.setenv(name, value)
    own = endpoint(None, Client(Address("localhost", 1)))
    assert (own.listens, (own.announced(7)["host"], own.announced(7)["port"])) == (listens, announced)


@pytest.mark.parametrize(("name", "value"), [("PORT", "ssh"), ("PORT", "70000"), ("ADDRESS", "home.invalid:4000")])
def test_wrong_ports_and_addresses(name, value, monkeypatch):
    monkeypatch.setenv(f"DISTSGD_{name}", value)
    with refused(f"DISTSGD_{name}", value):
        endpoint(None, Client(Address("localhost", 1)))


def test_a_secret_works_in_the_python_of_conda(monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setenv("DISTSGD_SECRET", "a secret that no other test has")
    with pair("ab") as (a, _, arrived):
        a.send("b", ("hello",))
        assert arrived["b"].get(timeout=30) == (("hello",), [])
